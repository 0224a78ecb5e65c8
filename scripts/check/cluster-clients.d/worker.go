// A worker for scripts/check/cluster-clients, which documents the output format.
//
//	worker go-redis-resp2|go-redis-resp3|redisc PORT
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	redigo "github.com/gomodule/redigo/redis"
	"github.com/mna/redisc"
	"github.com/redis/go-redis/v9"
)

const (
	sets   = 200
	script = "return redis.call('SISMEMBER', KEYS[1], ARGV[1])"
)

// A round adds a member to a set, and reports whether it can be read back.
type round func(key string, member int) (bool, error)

// A counter returns the number of keys that match a pattern, by scanning every primary.
type counter func(pattern string) (int64, error)

func goRedis(address string, protocol int) (round, counter) {
	ctx, check := context.Background(), redis.NewScript(script)
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}, Protocol: protocol})
	run := func(key string, member int) (bool, error) {
		if member%3 == 0 {
			if err := client.SAdd(ctx, key, member).Err(); err != nil {
				return false, err
			}
			return check.Run(ctx, client, []string{key}, member).Bool()
		}
		pipe := client.Pipeline()
		if member%3 == 1 {
			pipe.Exists(ctx, strconv.Itoa(member)) // Makes the pipeline span slots.
		} else {
			pipe = client.TxPipeline()
		}
		pipe.SAdd(ctx, key, member)
		found := pipe.SIsMember(ctx, key, member)
		_, err := pipe.Exec(ctx)
		return found.Val(), err
	}
	return run, func(pattern string) (count int64, err error) {
		err = client.ForEachMaster(ctx, func(ctx context.Context, primary *redis.Client) error {
			keys := primary.Scan(ctx, 0, pattern, 100).Iterator()
			for keys.Next(ctx) {
				atomic.AddInt64(&count, 1)
			}
			return keys.Err()
		})
		return
	}
}

func redisC(address string) (round, counter) {
	pool := func(address string, options ...redigo.DialOption) (*redigo.Pool, error) {
		dial := func() (redigo.Conn, error) { return redigo.Dial("tcp", address, options...) }
		return &redigo.Pool{MaxIdle: 2, Dial: dial}, nil
	}
	cluster := &redisc.Cluster{StartupNodes: []string{address}, CreatePool: pool}
	if err := cluster.Refresh(); err != nil {
		panic(err)
	}
	run := func(key string, member int) (bool, error) {
		connection, err := redisc.RetryConn(cluster.Get(), 5, 10*time.Millisecond)
		if err != nil {
			return false, err
		}
		defer connection.Close()
		if _, err := connection.Do("SADD", key, member); err != nil {
			return false, err
		}
		return redigo.Bool(connection.Do("SISMEMBER", key, member))
	}
	return run, func(pattern string) (count int64, err error) {
		if err = cluster.Refresh(); err != nil {
			return
		}
		err = cluster.EachNode(false, func(_ string, primary redigo.Conn) error {
			keys, err := redigo.Strings(primary.Do("KEYS", pattern))
			count += int64(len(keys))
			return err
		})
		return
	}
}

func main() {
	name, address := os.Args[1], "127.0.0.1:"+os.Args[2]
	var run round
	var count counter
	switch name {
	case "go-redis-resp2":
		run, count = goRedis(address, 2)
	case "go-redis-resp3":
		run, count = goRedis(address, 3)
	case "redisc":
		run, count = redisC(address)
	default:
		panic("unknown client " + name)
	}
	var stopped atomic.Bool
	go func() {
		fmt.Scanln()
		stopped.Store(true)
	}()
	for member := 0; !stopped.Load(); member++ {
		if found, err := run(fmt.Sprintf("%s:%d", name, member%sets), member); err != nil {
			fmt.Println("error", err)
		} else if found {
			fmt.Println("ok", member)
		} else {
			fmt.Println("missing", member)
		}
		time.Sleep(5 * time.Millisecond)
	}
	keys, err := count(name + ":*")
	if err != nil {
		panic(err)
	}
	fmt.Println("keys", keys)
}
