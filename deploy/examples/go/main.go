// A KVdb client with failover and safe retries, using only the standard library. With `make cluster` running:
//
//	curl -d id=gopher localhost:7411/
//	go run main.go gopher http://localhost:7411 http://localhost:7412 http://localhost:7413
//
// Set KVDB_KEY if the bucket has a secret key. Needs Go 1.24 or later.
package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// ErrUnknown marks a failed write that may have been applied.
var ErrUnknown = errors.New("the outcome is unknown")

// The timeout applies to one attempt. Redirects to the leader are followed.
var client = &http.Client{Timeout: 5 * time.Second}

// Bucket is safe for concurrent use.
type Bucket struct {
	Name, Key string
	URLs      []string
	node      atomic.Int64 // the last one that worked
}

// Do sends a request to one node after another, until it gets a final response or ctx ends.
// The path must be percent-encoded. Call scripts that write with POST.
func (b *Bucket) Do(ctx context.Context, method, path, body string) (string, error) {
	if path == "" {
		return "", errors.New("the key is empty") // the path would name the bucket itself
	}
	header := http.Header{}
	if b.Key != "" {
		header.Set("Authorization", "Bearer "+b.Key)
	}
	writes, unknown := method != http.MethodGet, false
	if writes {
		// All attempts share the key, so the write is applied at most once.
		header.Set("Idempotency-Key", rand.Text())
	}
	for node := b.node.Load(); ; node = (node + 1) % int64(len(b.URLs)) {
		target := strings.TrimSuffix(b.URLs[node], "/") + "/" + b.Name + "/" + path
		request, err := http.NewRequestWithContext(ctx, method, target, strings.NewReader(body))
		if err != nil {
			return "", err
		}
		request.Header = header
		response, text, err := send(request)
		lost, pause := err != nil, 0
		if err == nil {
			if response.StatusCode < 300 {
				b.node.Store(node)
				return text, nil
			}
			err = fmt.Errorf("%s: %s", response.Status, strings.TrimSpace(text))
			applied := response.Header.Get("X-Kvdb-Applied")
			if applied == "yes" { // a script committed, and then chose an error status
				return "", fmt.Errorf("committed: %w", err)
			}
			// A proxy's error does not have the header.
			lost = applied == "unknown" || applied == "" && response.StatusCode >= 502
			pause, _ = strconv.Atoi(response.Header.Get("Retry-After"))
		}
		// A later rejection does not prove that a lost attempt failed.
		unknown = unknown || writes && lost
		if lost || response.Header.Get("Retry-After") != "" {
			select {
			case <-time.After(max(time.Duration(pause)*time.Second, 100*time.Millisecond)):
				continue
			case <-ctx.Done():
				err = errors.Join(ctx.Err(), err)
			}
		}
		if unknown {
			err = errors.Join(ErrUnknown, err)
		}
		return "", err
	}
}

func send(request *http.Request) (*http.Response, string, error) {
	response, err := client.Do(request)
	if err != nil {
		return nil, "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return response, string(body), err
}

func main() {
	if len(os.Args) < 3 {
		log.Fatal("usage: go run main.go BUCKET URL...")
	}
	bucket := &Bucket{Name: os.Args[1], Key: os.Getenv("KVDB_KEY"), URLs: os.Args[2:]}
	must := func(method, path, body string) string {
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		defer cancel()
		text, err := bucket.Do(ctx, method, path, body)
		if err != nil {
			log.Fatal(err)
		}
		return strings.TrimSpace(text)
	}
	key := url.PathEscape("red apples")
	must("PUT", key, "5")
	fmt.Println("get:", must("GET", key, ""))
	fmt.Println("increment:", must("PATCH", key, "+3"))
	must("PUT", "scripts/take", `kvdb.incr(kvdb.var.item, -1) kvdb.say(kvdb.get(kvdb.var.item))`)
	fmt.Println("script:", must("POST", "scripts/take?item="+url.QueryEscape("red apples"), ""))
}
