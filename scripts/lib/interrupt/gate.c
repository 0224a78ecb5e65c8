// Preloaded into a tool, this asks the test before each command to a node, and before each deletion or renaming of a file.
//
// A question is one connection to the Unix socket $INTERRUPT_GATE: a line, and then the bytes that the tool wants to send. The
// answer is how many of them it may send. Without an answer, the tool exits.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <sys/un.h>
#include <unistd.h>

#define NODE_PORT 6379

static struct sockaddr_un gate = {.sun_family = AF_UNIX};

__attribute__((constructor)) static void start(void) {
  snprintf(gate.sun_path, sizeof gate.sun_path, "%s", getenv("INTERRUPT_GATE"));
  unsetenv("LD_PRELOAD");
}

static size_t ask(const char *kind, const char *subject, const char *bytes, size_t size) {
  char answer[32] = {0};
  int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
  if (connect(fd, (struct sockaddr *)&gate, sizeof gate) != 0) _exit(99);
  dprintf(fd, "%s %s\n", kind, subject);
  for (size_t done = 0; done < size;) {
    ssize_t sent = syscall(SYS_write, fd, bytes + done, size - done);
    if (sent < 0) _exit(99);
    done += sent;
  }
  shutdown(fd, SHUT_WR);
  if (read(fd, answer, sizeof answer - 1) <= 0) _exit(99);
  close(fd);
  return strtoul(answer, NULL, 10);
}

// Returns how many of the bytes may be written to `fd` now.
static size_t allowed(int fd, const void *bytes, size_t size) {
  struct sockaddr_in peer = {0};
  socklen_t length = sizeof peer;
  char host[INET_ADDRSTRLEN];
  if (getpeername(fd, (struct sockaddr *)&peer, &length) != 0) return size;
  if (peer.sin_family != AF_INET || ntohs(peer.sin_port) != NODE_PORT) return size;
  return ask("send", inet_ntop(AF_INET, &peer.sin_addr, host, sizeof host), bytes, size);
}

ssize_t send(int fd, const void *bytes, size_t size, int flags) {
  return sendto(fd, bytes, allowed(fd, bytes, size), flags, NULL, 0);
}

ssize_t write(int fd, const void *bytes, size_t size) { return syscall(SYS_write, fd, bytes, allowed(fd, bytes, size)); }

int unlinkat(int folder, const char *path, int flags) {
  ask(flags & AT_REMOVEDIR ? "rmdir" : "unlink", path, NULL, 0);
  return syscall(SYS_unlinkat, folder, path, flags);
}

int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }

int rmdir(const char *path) { return unlinkat(AT_FDCWD, path, AT_REMOVEDIR); }

int rename(const char *from, const char *to) {
  ask("rename", to, NULL, 0);
  return renameat(AT_FDCWD, from, AT_FDCWD, to);
}
