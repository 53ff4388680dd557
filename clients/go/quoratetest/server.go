// Package quoratetest helps to test code that uses Quorate. [Run] calls a handler without a server, and [Server]
// starts a real server.
package quoratetest

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate.invalid/quorate"
)

const startTimeout = 30 * time.Second

// Server starts an empty server on loopback until the test ends, and returns a client for it. It ignores all QUEUE_
// variables except QUEUE_BIN, which names the program if `queue` isn't on the PATH. Parallel tests get separate servers.
func Server(t testing.TB) *quorate.Client {
	t.Helper()
	client, err := quorate.NewClient(quorate.Config{Addrs: []string{ServerAddr(t)}, IgnoreEnv: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

// ServerAddr is like [Server], but returns the server's address.
func ServerAddr(t testing.TB) string {
	t.Helper()
	var err error
	for range 5 {
		var address string
		// Another process may take a port before the server does.
		if address, err = start(t); err == nil {
			return address
		}
	}
	t.Fatalf("quoratetest: can't start `queue`; put it on the PATH or set QUEUE_BIN: %v", err)
	return ""
}

// Work runs a worker in the background until the test ends.
func Work(t testing.TB, worker *quorate.Worker) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		if err := worker.Run(ctx); err != nil {
			t.Errorf("quoratetest: the worker has stopped: %v", err)
		}
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
}

func start(t testing.TB) (string, error) {
	address, name := freeAddress(), fmt.Sprint("test-", rand.Uint32())
	cmd := exec.Command(cmp.Or(os.Getenv("QUEUE_BIN"), "queue"), "serve", "--node-id", name, "--gossip", "off",
		"--data-dir", filepath.Join(t.TempDir(), "data"), "--listen", address, "--peer-listen", freeAddress())
	var output bytes.Buffer
	cmd.Stdout, cmd.Stderr = &output, &output
	cmd.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool { return strings.HasPrefix(variable, "QUEUE_") })
	if err := cmd.Start(); err != nil {
		return "", err
	}
	exited := make(chan struct{})
	go func() {
		_ = cmd.Wait()
		close(exited)
	}()
	stop := func() {
		_ = cmd.Process.Kill()
		<-exited
	}
	for deadline := time.Now().Add(startTimeout); !isReady(address, name); {
		select {
		case <-time.After(10 * time.Millisecond):
			if time.Now().After(deadline) {
				stop()
			}
		case <-exited:
			return "", fmt.Errorf("it didn't become ready: %s", output.Bytes())
		}
	}
	t.Cleanup(stop)
	return address, nil
}

// isReady reports whether this server leads, and accepts the calls of its newest log version.
func isReady(address, name string) bool {
	client, err := quorate.NewClient(quorate.Config{Addrs: []string{address}, IgnoreEnv: true, Timeout: 200 * time.Millisecond})
	if err != nil {
		return false
	}
	defer client.Close()
	var status struct {
		Leader  string `json:"leader_id"`
		Version struct {
			InForce int `json:"in_force"`
			Known   int
		} `json:"log_version"`
	}
	err = client.Do(context.Background(), http.MethodGet, "/status", nil, &status)
	return err == nil && status.Leader == name && status.Version.InForce == status.Version.Known
}

// freeAddress returns a port below those that outgoing connections use.
func freeAddress() (address string) {
	for range 100 {
		address = fmt.Sprint("127.0.0.1:", 20_000+rand.IntN(12_000))
		if listener, err := net.Listen("tcp", address); err == nil {
			listener.Close()
			break
		}
	}
	return address
}
