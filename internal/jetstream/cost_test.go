package jetstream

import (
	"encoding/json"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/budget"
)

// repeated returns the elements of a JSON array, which are the format with the numbers from 0 to n-1.
func repeated(format string, n int) string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf(format, i)
	}
	return strings.Join(all, ",")
}

func TestUpdateChangesOnlyTheAffectedSubscriptions(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"T","subjects":["old",` + repeated(`"t.%d"`, 20_000) + `]}`)
	changes := make(map[string]bool)
	cancel := s.account.WatchServices(func(subj string, on bool) { changes[subj] = on })
	clear(changes)
	s.request("$JS.API.STREAM.UPDATE.T", "", `{"name":"T","subjects":[`+repeated(`"t.%d"`, 20_000)+`,"new"]}`)
	cancel()
	if on, changed := changes["old"]; len(changes) != 2 || !changes["new"] || on || !changed {
		t.Errorf("%d subscriptions changed", len(changes))
	}
}

func TestWaitingPullsStayWithinTheAccountsShare(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		others := budget.Divide(0).Pulls/2 - 100<<10 // held by the account's other consumers
		pool := &s.service.tenants.Get("$G").PullBytes
		pool.Add(others)
		s.create(`{"name":"E"}`)
		waiting := func(name string, pulls int) int {
			s.request("$JS.API.CONSUMER.CREATE.E."+name, "",
				`{"stream_name":"E","config":{"durable_name":"`+name+`","ack_policy":"explicit","max_waiting":1000000000}}`)
			for range pulls {
				s.account.Publish(nil, "$JS.API.CONSUMER.MSG.NEXT.E."+name, "_INBOX."+strings.Repeat("x", 3000), nil, nil)
			}
			synctest.Wait()
			refused := 0
			for len(s.inbox) > 0 {
				if m := <-s.inbox; strings.Contains(m.header, "409 Exceeded MaxWaiting") {
					refused++
				}
			}
			var info struct {
				Waiting int `json:"num_waiting"`
			}
			if err := json.Unmarshal([]byte(s.request("$JS.API.CONSUMER.INFO.E."+name, "", "").data), &info); err != nil {
				t.Fatal(err)
			}
			if info.Waiting+refused != pulls {
				t.Fatalf("of %d requests, %d wait and %d were refused", pulls, info.Waiting, refused)
			}
			return info.Waiting
		}
		if n := waiting("greedy", 100); n < 30 || n > 34 {
			t.Errorf("%d requests of 3 KB wait in a share of 100 KiB", n)
		}
		if n := waiting("modest", 1); n != 1 {
			t.Error("a consumer's only request was refused")
		}
		s.request("$JS.API.CONSUMER.DELETE.E.greedy", "", "")
		s.request("E", "", "v")
		synctest.Wait()
		if held := pool.Held() - others; held != 0 {
			t.Errorf("%d bytes are charged although no request waits", held)
		}
	})
}

func TestIdleSourcesHaveNoGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 2000
		s := startServer(t, nil)
		s.create(`{"name":"O","subjects":["o.*"]}`)
		before := runtime.NumGoroutine()
		s.create(`{"name":"A","sources":[` + repeated(`{"name":"N%[1]d"},{"name":"O","filter_subject":"o.%[1]d"},`+
			`{"name":"X","external":{"api":"far%[1]d"}}`, n) + `]}`)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if more := runtime.NumGoroutine() - before; more > n/10 {
			t.Errorf("%d idle sources have %d goroutines", 3*n, more)
		}
		s.request("o.7", "", "v")
		s.create(`{"name":"N7"}`)
		s.request("N7", "", "v")
		for _, source := range s.await("A", hasMsgs(2)).Sources {
			if missing := source.Name != "O" && source.Name != "N7"; missing != (source.Error != nil) || source.Lag != 0 {
				t.Fatalf("%+v", source)
			}
		}
	})
}

// A stream that holds copies made by another server resumes after them, also if its sources share one search.
func TestManySourcesResumeAfterMarkedCopies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(`{"name":"O","subjects":["o"]}`)
		for range 5 {
			s.request("o", "", "v")
		}
		s.create(`{"name":"A","subjects":["a"]}`)
		s.request("a", "Nats-Stream-Source: O 2 > > o", "v")
		s.request("a", "Nats-Stream-Source: O 3 > > o", "v")
		s.request("a", "Nats-Stream-Source: N1 4 > > o", "v")
		s.request("$JS.API.STREAM.UPDATE.A", "", `{"name":"A","subjects":["a"],"sources":[{"name":"O"},`+repeated(`{"name":"N%d"}`, 20)+`]}`)
		s.await("A", hasMsgs(3+2))
	})
}
