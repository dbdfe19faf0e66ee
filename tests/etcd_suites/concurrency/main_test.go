// Takes the place of main_test.go in etcd's package concurrency, whose tests then use the servers in ENDPOINTS.
package concurrency_test

import (
	"context"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
)

var endpoints = strings.Split(os.Getenv("ENDPOINTS"), ",")

// Workers raise a counter under a mutex until the key "stop" exists. Requests may fail. But the mutex has one holder,
// a watch gets each value once and in order, and the winner of an election stays.
func TestFaults(t *testing.T) {
	ctx := context.Background()
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, RejectOldCluster: true})
	must(t, err)
	defer client.Close()
	session := func() *concurrency.Session {
		session, err := concurrency.NewSession(client)
		must(t, err)
		return session
	}
	election := concurrency.NewElection(session(), "/election")
	must(t, election.Campaign(ctx, "first"))
	changes := client.Watch(ctx, "counter", clientv3.WithRev(election.Rev()))

	var workers sync.WaitGroup
	var holders int32
	for worker := 0; worker < 4; worker++ {
		mutex := concurrency.NewMutex(session(), "/mutex")
		workers.Add(1)
		go func() {
			defer workers.Done()
			for isStopped := false; !isStopped; {
				retry(t, func() error { return mutex.Lock(ctx) })
				if atomic.AddInt32(&holders, 1) != 1 {
					t.Error("the mutex has two holders")
				}
				retry(t, func() error {
					_, err := concurrency.NewSTM(client, func(stm concurrency.STM) error {
						count, _ := strconv.Atoi(stm.Get("counter"))
						stm.Put("counter", strconv.Itoa(count+1))
						isStopped = stm.Get("stop") != ""
						return nil
					})
					return err
				})
				time.Sleep(5 * time.Millisecond)
				atomic.AddInt32(&holders, -1)
				retry(t, func() error { return mutex.Unlock(ctx) })
			}
		}()
	}
	workers.Wait()

	last, err := client.Get(ctx, "counter")
	must(t, err)
	for count := int64(0); count < last.Kvs[0].Version; {
		response, isOpen := <-changes
		if !isOpen || response.Err() != nil {
			t.Fatalf("the watch has ended after %d: %v", count, response.Err())
		}
		for _, event := range response.Events {
			if count++; string(event.Kv.Value) != strconv.FormatInt(count, 10) {
				t.Fatalf("event %d has the value %s", count, event.Kv.Value)
			}
		}
	}
	must(t, election.Proclaim(ctx, "still"))
	t.Logf("the mutex was held %d times", last.Kvs[0].Version)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// Repeats a request until it succeeds, for about a minute.
func retry(t *testing.T, request func() error) {
	for attempt, err := 0, request(); err != nil; attempt, err = attempt+1, request() {
		if attempt == 600 {
			panic(err)
		}
		t.Log(err)
		time.Sleep(100 * time.Millisecond)
	}
}
