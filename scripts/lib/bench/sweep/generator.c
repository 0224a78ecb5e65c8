// The built-in load generator of `scripts/bench --sweep`. Sends GET or SET, checks every reply byte, and prints JSON.
//
// With RATE > 0 the loop is open: arrivals are a Poisson process, and latency is measured from the scheduled send time, so that
// it includes the queueing caused by a stalled server. With RATE = 0 the loop is closed: each connection keeps PIPELINE
// requests in flight.
// Each PORT:FIRST:LAST assigns a slot range to a port. The keys must exist, and each value must be SIZE bytes of 'x'.
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <math.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <sched.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>

enum { SLOTS = 16384, MAX_EVENTS = 64, MAX_HEADER = 80 };
static const double WARM_UP_SECONDS = 0.05, DRAIN_SECONDS = 30;

// A growable FIFO of bytes.
typedef struct {
  char *data;
  size_t head, tail, capacity;
} Queue;

typedef struct {
  const char *port;
  Queue keys;  // of int
} Shard;

typedef struct {
  int socket;
  bool is_blocked;
  const Shard *shard;
  Queue output;
  Queue due;  // of double: the scheduled times of the requests in flight
  size_t reply_offset;
} Connection;

typedef struct {
  pthread_t thread;
  int poller;
  unsigned short seed[3];
  Connection *connections;
  long in_flight, completed;
  Queue latencies, send_delays;  // of double
  char padding[128];             // prevents false sharing
} Worker;

// Constant once the workers start.
static bool writes, yields;
static int threads, connections_per_thread, pipeline, value_size;
static double rate, begin, end;
static char *value;
static const char *reply;
static size_t value_length, reply_length;

static double now(void) {
  struct timespec time;
  clock_gettime(CLOCK_MONOTONIC, &time);
  return time.tv_sec + time.tv_nsec / 1e9;
}

static void *allocated(void *memory) {
  if (!memory) errx(1, "out of memory");
  return memory;
}

static void push(Queue *queue, const void *bytes, size_t length) {
  if (queue->tail + length > queue->capacity) {
    queue->capacity = 2 * (queue->tail + length);
    queue->data = allocated(realloc(queue->data, queue->capacity));
  }
  memcpy(queue->data + queue->tail, bytes, length);
  queue->tail += length;
}

static void pop(Queue *queue, size_t length) {
  queue->head += length;
  if (2 * queue->head < queue->tail) return;
  queue->tail -= queue->head;
  memmove(queue->data, queue->data + queue->head, queue->tail);
  queue->head = 0;
}

// Touches the memory in advance, so that page faults do not count as latency.
static void reserve(Queue *queue, size_t capacity) {
  *queue = (Queue){.data = memset(allocated(malloc(capacity)), 1, capacity), .capacity = capacity};
}

static int format_key(char key[static 24], int number) { return sprintf(key, "memtier-%d", number); }

static int slot_of(int number) {
  char key[24];
  uint16_t crc = 0;
  for (int i = 0, length = format_key(key, number); i < length; i++) {
    crc ^= key[i] << 8;
    for (int bit = 0; bit < 8; bit++) crc = crc << 1 ^ (crc & 0x8000 ? 0x1021 : 0);
  }
  return crc % SLOTS;
}

static void enqueue(Worker *worker, Connection *connection, double due) {
  const Queue *keys = &connection->shard->keys;
  char key[24], header[MAX_HEADER];
  int length = format_key(key, ((int *)keys->data)[nrand48(worker->seed) % (keys->tail / sizeof(int))]);
  length = sprintf(header, "%s\r\n$%d\r\n%s\r\n", writes ? "*3\r\n$3\r\nSET" : "*2\r\n$3\r\nGET", length, key);
  push(&connection->output, header, length);
  if (writes) push(&connection->output, value, value_length);
  push(&connection->due, &due, sizeof due);
  worker->in_flight++;
}

static void watch(Worker *worker, Connection *connection, int operation) {
  struct epoll_event event = {EPOLLIN | (connection->is_blocked ? EPOLLOUT : 0), {.ptr = connection}};
  if (epoll_ctl(worker->poller, operation, connection->socket, &event)) err(1, "epoll_ctl");
}

static void flush(Worker *worker, Connection *connection) {
  Queue *output = &connection->output;
  if (!output->tail) return;
  ssize_t sent = send(connection->socket, output->data + output->head, output->tail - output->head, MSG_DONTWAIT | MSG_NOSIGNAL);
  if (sent < 0 && errno != EAGAIN) err(1, "cannot send to port %s", connection->shard->port);
  if (sent > 0) pop(output, sent);
  if (connection->is_blocked != (output->tail > 0)) {
    connection->is_blocked = output->tail > 0;
    watch(worker, connection, EPOLL_CTL_MOD);
  }
}

static void complete(Worker *worker, Connection *connection, double time) {
  double due = *(double *)(connection->due.data + connection->due.head);
  pop(&connection->due, sizeof due);
  worker->in_flight--;
  if (time >= begin) worker->completed++;
  if (rate && due >= begin) push(&worker->latencies, &(double){time - due}, sizeof(double));
  if (!rate && time < end) enqueue(worker, connection, time);
}

static void receive(Worker *worker, Connection *connection) {
  char buffer[1 << 16];
  ssize_t size = recv(connection->socket, buffer, sizeof buffer - 1, MSG_DONTWAIT);
  if (size < 0 && errno == EAGAIN) return;
  if (size <= 0) errx(1, "port %s closed the connection", connection->shard->port);
  buffer[size] = 0;
  double time = now();
  for (size_t at = 0, length; at < (size_t)size; at += length) {
    length = reply_length - connection->reply_offset;
    if (length > size - at) length = size - at;
    if (!connection->due.tail || memcmp(buffer + at, reply + connection->reply_offset, length))
      errx(1, "unexpected reply from port %s: %.*s", connection->shard->port, (int)strcspn(buffer + at, "\r"), buffer + at);
    connection->reply_offset = (connection->reply_offset + length) % reply_length;
    if (!connection->reply_offset) complete(worker, connection, time);
  }
}

static int poll_connections(Worker *worker, int timeout_ms) {
  if (now() > end + DRAIN_SECONDS) errx(1, "%ld requests were never answered", worker->in_flight);
  struct epoll_event events[MAX_EVENTS];
  int count = epoll_wait(worker->poller, events, MAX_EVENTS, timeout_ms);
  for (int i = 0; i < count; i++) {
    receive(worker, events[i].data.ptr);
    flush(worker, events[i].data.ptr);
  }
  return count;
}

// Returns whether to send another request. A short run at a low rate continues past its end until it has one sample.
static bool has_more(const Worker *worker, double due) { return due < end || !worker->send_delays.tail; }

// Polls instead of sleeping, because timer and wake-up delays would count as latency.
static void *run_open_loop(void *argument) {
  Worker *worker = argument;
  double due = begin - WARM_UP_SECONDS;
  for (long sent = 0; has_more(worker, due) || worker->in_flight;) {
    double time = now();
    bool is_due = has_more(worker, due) && time >= due;
    if (is_due) {
      Connection *connection = &worker->connections[sent++ % connections_per_thread];
      enqueue(worker, connection, due);
      flush(worker, connection);
      if (due >= begin) push(&worker->send_delays, &(double){time - due}, sizeof(double));
      due -= log(1 - erand48(worker->seed)) * threads / rate;
    }
    if (!poll_connections(worker, 0) && !is_due && yields) sched_yield();
  }
  return NULL;
}

static void *run_closed_loop(void *argument) {
  Worker *worker = argument;
  for (int i = 0; i < connections_per_thread; i++) {
    for (int request = 0; request < pipeline; request++) enqueue(worker, &worker->connections[i], 0);
    flush(worker, &worker->connections[i]);
  }
  while (worker->in_flight) poll_connections(worker, 1000);
  return NULL;
}

// Returns once the server has accepted the connection, so that its listen backlog cannot overflow.
static int connect_to(const char *address, const char *port) {
  struct addrinfo *server;
  int failure = getaddrinfo(address, port, &(struct addrinfo){.ai_socktype = SOCK_STREAM}, &server);
  if (failure) errx(1, "%s: %s", address, gai_strerror(failure));
  int stream = socket(server->ai_family, SOCK_STREAM, 0);
  if (stream < 0) err(1, "cannot open a socket (see ulimit -n)");
  struct timeval timeout = {.tv_sec = 10};
  setsockopt(stream, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
  setsockopt(stream, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
  setsockopt(stream, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
  if (connect(stream, server->ai_addr, server->ai_addrlen))
    errx(1, "cannot connect to %s port %s (%s): check --address and the firewall", address, port,
         strerror(errno == EINPROGRESS ? ETIMEDOUT : errno));
  freeaddrinfo(server);
  char pong[200] = "";
  if (send(stream, "PING\r\n", 6, MSG_NOSIGNAL) < 0 || recv(stream, pong, sizeof pong - 1, 0) < 0 || strcmp(pong, "+PONG\r\n"))
    errx(1, "port %s did not answer PING: %s", port, pong);
  return stream;
}

// Distributes the keys 0 to `last_key` by slot. Returns the number of shards.
static int parse_shards(char **ranges, Shard *shards, int last_key) {
  static int owners[SLOTS];
  int count = 0;
  for (; *ranges; ranges++) {
    char *port;
    unsigned first, last;
    if (sscanf(*ranges, "%m[0-9]:%u:%u", &port, &first, &last) != 3 || last >= SLOTS) errx(2, "invalid range %s", *ranges);
    int shard = 0;
    while (shard < count && strcmp(shards[shard].port, port)) shard++;
    if (shard == count) shards[count++].port = port;
    while (first <= last) owners[first++] = shard;
  }
  for (int key = 0; key <= last_key; key++) push(&shards[count > 1 ? owners[slot_of(key)] : 0].keys, &key, sizeof key);
  for (int shard = 0; shard < count; shard++)
    if (!shards[shard].keys.tail) errx(1, "port %s owns no key: raise --keys", shards[shard].port);
  return count;
}

static int compare(const void *left, const void *right) {
  double a = *(const double *)left, b = *(const double *)right;
  return (a > b) - (a < b);
}

static void print_percentiles(const char *prefix, Queue *queue) {
  double *times = (double *)queue->data;
  size_t count = queue->tail / sizeof *times;
  qsort(times, count, sizeof *times, compare);
  printf(", \"%sp50_us\": %.1f, \"%sp99_us\": %.1f", prefix, times[count / 2] * 1e6, prefix, times[count * 99 / 100] * 1e6);
}

int main(int argc, char **argv) {
  if (argc < 12) errx(2, "usage: ADDRESS get|set KEYS SIZE THREADS CONNECTIONS PIPELINE RATE SECONDS spin|yield PORT:FIRST:LAST...");
  writes = !strcmp(argv[2], "set");
  value_size = atoi(argv[4]);
  threads = atoi(argv[5]);
  connections_per_thread = atoi(argv[6]) / threads;
  pipeline = atoi(argv[7]);
  rate = atof(argv[8]);
  double seconds = atof(argv[9]);
  yields = !strcmp(argv[10], "yield");
  Shard *shards = allocated(calloc(argc, sizeof *shards));
  int shard_count = parse_shards(argv + 11, shards, atoi(argv[3]));

  value = allocated(malloc(value_size + MAX_HEADER));
  value_length = sprintf(value, "$%d\r\n%*s\r\n", value_size, value_size, "");
  memset(value + value_length - 2 - value_size, 'x', value_size);
  reply = writes ? "+OK\r\n" : value;
  reply_length = strlen(reply);

  Worker *workers = allocated(calloc(threads, sizeof *workers));
  for (int number = 0; number < threads; number++) {
    Worker *worker = &workers[number];
    *worker = (Worker){.poller = epoll_create1(0), .seed = {lrand48(), lrand48(), lrand48()}};
    size_t samples = 1000 + 1.1 * rate * seconds / threads;
    reserve(&worker->latencies, samples * sizeof(double));
    reserve(&worker->send_delays, samples * sizeof(double));
    worker->connections = allocated(calloc(connections_per_thread, sizeof(Connection)));
    for (int i = 0; i < connections_per_thread; i++) {
      const Shard *shard = &shards[(number * connections_per_thread + i) % shard_count];
      worker->connections[i] = (Connection){.socket = connect_to(argv[1], shard->port), .shard = shard};
      watch(worker, &worker->connections[i], EPOLL_CTL_ADD);
    }
  }

  double started = now(), cpu_before = clock();
  begin = started + WARM_UP_SECONDS;
  end = begin + seconds;
  for (Worker *worker = workers; worker < workers + threads; worker++)
    if ((errno = pthread_create(&worker->thread, NULL, rate ? run_open_loop : run_closed_loop, worker))) err(1, "pthread_create");
  for (Worker *worker = workers; worker < workers + threads; worker++) pthread_join(worker->thread, NULL);
  double elapsed = fmax(seconds, now() - begin);
  Worker total = {0};
  for (Worker *worker = workers; worker < workers + threads; worker++) {
    total.completed += worker->completed;
    if (worker->latencies.tail) push(&total.latencies, worker->latencies.data, worker->latencies.tail);
    if (worker->send_delays.tail) push(&total.send_delays, worker->send_delays.data, worker->send_delays.tail);
  }
  printf("{\"ops\": %.0f", total.completed / elapsed);
  if (rate) {
    print_percentiles("", &total.latencies);
    print_percentiles("send_delay_", &total.send_delays);
  } else {
    printf(", \"generator_busy\": %.3f", (clock() - cpu_before) / CLOCKS_PER_SEC / threads / (now() - started));
  }
  puts("}");
}
