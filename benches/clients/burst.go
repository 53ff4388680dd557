// The load of `burst_isolation.py`.
//
//	burst KIND RATE:SECONDS...   offers adds at fixed rates, however slowly they finish, and prints JSON each second
//	burst workers=N              runs N workers, each with its own client, whose jobs never end
//
// KIND is "go=N" (N programs with the Go client), "pool" (net/http with keep-alive, a timeout of 10 s and no retry) or "once"
// (a connection for each add). It prints "warm", and begins at SIGUSR1. The last two connect from SOURCE, and trust CA_FILE.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"quorate.invalid/quorate"
)

// A real application runs out of something, too. It drops further adds.
const waitingMax = 4000

var task, payload = quorate.NewTask[string, string]("t", quorate.Queue("flood")), strings.Repeat("x", 100)

func main() {
	kind, number, _ := strings.Cut(os.Args[1], "=")
	count, _ := strconv.Atoi(number)
	clients := make([]*quorate.Client, count)
	for i := range clients {
		clients[i], _ = quorate.NewClient(quorate.Config{})
	}
	switch kind {
	case "workers":
		work(clients)
	case "go":
		offer(func(n int) bool {
			_, err := task.Add(context.Background(), clients[n%count], payload)
			return err == nil
		})
	default:
		offer(overHTTP(kind == "once"))
	}
}

func work(clients []*quorate.Client) {
	for _, client := range clients {
		worker := quorate.NewWorker(client, quorate.WorkerConfig{Concurrency: 1})
		task.Handle(worker, func(ctx context.Context, _ *quorate.Job[string]) (string, error) {
			fmt.Println("begun")
			<-ctx.Done()
			return "", ctx.Err()
		})
		go worker.Run(context.Background())
		time.Sleep(4 * time.Millisecond)
	}
	select {}
}

func overHTTP(isOnce bool) func(int) bool {
	addresses, roots := strings.Split(strings.ReplaceAll(os.Getenv("QUEUE_ADDR"), "http:", "https:"), ","), x509.NewCertPool()
	authority, _ := os.ReadFile(os.Getenv("CA_FILE"))
	roots.AppendCertsFromPEM(authority)
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(os.Getenv("SOURCE"))}}
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{
		DialContext: dialer.DialContext, TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: 256, DisableKeepAlives: isOnce,
	}}
	return func(n int) bool {
		body := strings.NewReader(`{"queue":"flood","payload":"` + payload + `"}`)
		request, _ := http.NewRequest(http.MethodPost, addresses[n%len(addresses)]+"/work/add", body)
		request.Header.Set("Authorization", "Bearer "+os.Getenv("QUEUE_ACCESS_TOKEN"))
		response, err := client.Do(request)
		if err != nil {
			return false
		}
		defer response.Body.Close()
		io.Copy(io.Discard, response.Body)
		return response.StatusCode < 300
	}
}

func offer(add func(n int) bool) {
	for n := range 12 {
		add(n)
	}
	start := make(chan os.Signal, 1)
	signal.Notify(start, syscall.SIGUSR1)
	fmt.Println("warm")
	<-start
	var waiting, ok, failed atomic.Int64
	due, end := time.Now(), time.Now()
	for _, phase := range os.Args[2:] {
		var rate, seconds int
		fmt.Sscanf(phase, "%d:%d", &rate, &seconds)
		for range seconds {
			for end = end.Add(time.Second); due.Before(end); due = due.Add(time.Duration(rand.ExpFloat64() / float64(rate) * 1e9)) {
				if time.Sleep(time.Until(due)); waiting.Load() < waitingMax {
					waiting.Add(1)
					go func() {
						defer waiting.Add(-1)
						if add(rand.Int()) {
							ok.Add(1)
						} else {
							failed.Add(1)
						}
					}()
				}
			}
			json.NewEncoder(os.Stdout).Encode(map[string]int64{"ok": ok.Swap(0), "failed": failed.Swap(0), "waiting": waiting.Load()})
		}
	}
}
