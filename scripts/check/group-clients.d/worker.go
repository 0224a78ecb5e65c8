// The go-redis worker of scripts/check/group-clients, which documents the arguments and the output.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

func main() {
	name, options := os.Args[1], redis.FailoverOptions{MasterName: os.Args[2]}
	for _, port := range os.Args[3:] {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	client := redis.NewFailoverClient(&options)
	for number := 0; ; number++ {
		if err := client.SAdd(context.Background(), name, number).Err(); err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println("ok", number)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
