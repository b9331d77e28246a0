package jetstream

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// jobQueueTest is the stream "J" with the consumer "c", on the fake clock.
type jobQueueTest struct{ *server }

func runWithJobs(t *testing.T, retention string, messages int, config string, test func(jobQueueTest)) {
	synctest.Test(t, func(t *testing.T) {
		s := jobQueueTest{startServer(t, nil)}
		s.create(`{"name":"J","subjects":["j.*"],"retention":"` + retention + `"}`)
		s.configure("c", config)
		for i := range messages {
			s.ok(fmt.Sprint("j.", i+1), "job")
		}
		test(s)
	})
}

func (s jobQueueTest) configure(name, config string) {
	s.t.Helper()
	s.ok("$JS.API.CONSUMER.CREATE.J."+name, `{"stream_name":"J","config":{"ack_policy":"explicit",`+config+`}}`)
}

// pull returns the next message, which has its stream subject instead of the inbox.
func (s jobQueueTest) pull(name, request string) message {
	s.t.Helper()
	s.n++
	inbox := fmt.Sprint("pulled.", s.n)
	ch, sub := s.listen(inbox)
	defer sub.Close()
	synctest.Wait()
	s.account.Publish(nil, "$JS.API.CONSUMER.MSG.NEXT.J."+name, inbox, nil, []byte(request))
	return next(s.t, ch)
}

// state is the consumer's info, or nil if it is gone.
func (s jobQueueTest) state() *api.ConsumerInfo {
	s.t.Helper()
	synctest.Wait()
	var r api.ConsumerInfoResponse
	if err := json.Unmarshal([]byte(s.request("$JS.API.CONSUMER.INFO.J.c", "", "").data), &r); err != nil {
		s.t.Fatal(err)
	}
	return r.ConsumerInfo
}

// wantDeletedAfter checks that the consumer outlives the duration by less than a second.
func (s jobQueueTest) wantDeletedAfter(d time.Duration) {
	s.t.Helper()
	time.Sleep(d - 100*time.Millisecond)
	if s.state() == nil {
		s.t.Fatalf("the consumer was deleted before %v", d)
	}
	time.Sleep(time.Second)
	if s.state() != nil {
		s.t.Fatalf("the consumer outlived %v", d)
	}
}

func (s jobQueueTest) advisories(token string) <-chan message {
	ch, _ := s.listen("$JS.EVENT.ADVISORY.CONSUMER." + token + ".J.c")
	return ch
}

func wantContains(t testing.TB, m message, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(m.header+m.data, part) {
			t.Fatalf("%q is missing in %v", part, m)
		}
	}
}

func TestPullConsumerIsActiveDuringAckWait(t *testing.T) {
	const minute = `"ack_wait":60000000000`
	for name, c := range map[string]struct {
		config string
		then   func(jobQueueTest, message)
		left   time.Duration // including the default threshold of 5 s
	}{
		"no ack":         {minute, func(jobQueueTest, message) {}, 65 * time.Second},
		"last delivery":  {minute + `,"max_deliver":1`, func(jobQueueTest, message) {}, 65 * time.Second},
		"ack":            {minute, func(s jobQueueTest, m message) { time.Sleep(30 * time.Second); s.ok(m.reply, "") }, 5 * time.Second},
		"in progress":    {minute, func(s jobQueueTest, m message) { time.Sleep(50 * time.Second); s.ok(m.reply, "+WPI") }, 65 * time.Second},
		"nak with delay": {minute, func(s jobQueueTest, m message) { s.ok(m.reply, "-NAK 2m") }, 125 * time.Second},
		"restart":        {minute, func(s jobQueueTest, _ message) { time.Sleep(10 * time.Second); s.restart() }, 55 * time.Second},
		"backoff": {`"backoff":[2000000000,40000000000]`, func(s jobQueueTest, m message) {
			s.ok(m.reply, "-NAK")
			s.pull("c", "1")
		}, 45 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			runWithJobs(t, "interest", 1, c.config, func(s jobQueueTest) {
				c.then(s, s.pull("c", "1"))
				s.wantDeletedAfter(c.left)
			})
		})
	}
}

func TestNewInactiveThresholdCountsFromTheUpdate(t *testing.T) {
	runWithJobs(t, "limits", 0, `"durable_name":"c"`, func(s jobQueueTest) {
		time.Sleep(time.Minute)
		s.configure("c", `"durable_name":"c","inactive_threshold":10000000000`)
		s.wantDeletedAfter(10*time.Second + 200*time.Millisecond) // A client may count from a little later.
	})
}

// The last ack wait ends without a pull request. The message stays, across a restart too, until it is terminated.
func TestExhaustedMessageStaysInInterestStream(t *testing.T) {
	runWithJobs(t, "interest", 0, `"durable_name":"c","ack_wait":1000000000,"max_deliver":2`, func(s jobQueueTest) {
		s.configure("other", `"durable_name":"other"`)
		s.ok("j.1", "job")
		exceeded, terminated := s.advisories("MAX_DELIVERIES"), s.advisories("MSG_TERMINATED")
		s.pull("c", "1")
		m := s.pull("c", "1")
		wantContains(s.t, next(s.t, exceeded), `"stream_seq":1`, `"deliveries":2`)
		synctest.Wait()
		quiet(s.t, terminated, time.Second)
		s.restart()
		exceeded, terminated = s.advisories("MAX_DELIVERIES"), s.advisories("MSG_TERMINATED")
		s.ok(s.pull("other", "1").reply, "")
		if i, left := s.state(), s.info("J").State.Msgs; i.NumAckPending != 0 || i.NumRedelivered != 1 || left != 1 {
			s.t.Fatalf("%d messages are left, and the consumer is %+v", left, i)
		}
		s.ok(m.reply, "+TERM gave up")
		wantContains(s.t, next(s.t, terminated), `"consumer_seq":2`, `"deliveries":2`, `"reason":"gave up"`)
		if i, left := s.state(), s.info("J").State.Msgs; i.NumRedelivered != 0 || i.AckFloor.Stream != 1 || left != 0 {
			s.t.Fatalf("%d messages are left, and the consumer is %+v", left, i)
		}
		quiet(s.t, exceeded, 5*time.Second)
	})
}

func TestPurgeMovesAckFloorDurably(t *testing.T) {
	runWithJobs(t, "limits", 10, `"durable_name":"c"`, func(s jobQueueTest) {
		terminated := s.advisories("MSG_TERMINATED")
		s.pull("c", "1")
		s.pull("c", "1")
		s.ok("$JS.API.STREAM.PURGE.J", `{"keep":3}`)
		quiet(s.t, terminated, time.Second)
		for range 2 {
			if i := s.state(); i.Delivered.Stream != 7 || i.AckFloor.Stream != 7 || i.AckFloor.Consumer != 2 || i.NumAckPending != 0 || i.NumPending != 3 {
				s.t.Fatalf("the consumer is %+v", i)
			}
			s.restart()
		}
		if m := s.pull("c", "1"); m.subject != "j.8" {
			s.t.Fatalf("the next message is %+v", m)
		}
	})
}

// Deleting an outstanding message is reported, and frees its place under max_ack_pending.
func TestDeletedMessageUnblocksConsumer(t *testing.T) {
	runWithJobs(t, "limits", 2, `"durable_name":"c","deliver_subject":"d","max_ack_pending":1`, func(s jobQueueTest) {
		terminated := s.advisories("MSG_TERMINATED")
		delivered, _ := s.listen("d")
		next(s.t, delivered)
		s.ok("$JS.API.STREAM.MSG.DELETE.J", `{"seq":1}`)
		wantContains(s.t, next(s.t, terminated), `"stream_seq":1`, "Unacknowledged message was deleted")
		if m := next(s.t, delivered); m.subject != "j.2" {
			s.t.Fatalf("the next message is %+v", m)
		}
		wantContains(s.t, s.pull("c", "1"), "409 Consumer is push based")
	})
}

func TestUpdateAppliesToOutstandingMessages(t *testing.T) {
	const hour = `"durable_name":"c","ack_wait":3600000000000,"deliver_subject":`
	runWithJobs(t, "limits", 1, hour+`"old"`, func(s jobQueueTest) {
		old, sub := s.listen("old")
		next(s.t, old)
		sub.Close()
		moved, _ := s.listen("new")
		s.configure("c", hour+`"new"`)
		if count, _, _, _ := metadata(s.t, next(s.t, moved)); count != 2 {
			s.t.Fatalf("delivery %d", count)
		}
		s.configure("c", `"durable_name":"c","ack_wait":5000000000,"deliver_subject":"new"`)
		quiet(s.t, moved, 4*time.Second)
		next(s.t, moved)
	})
}

func TestPauseAdvisories(t *testing.T) {
	runWithJobs(t, "limits", 0, `"durable_name":"c"`, func(s jobQueueTest) {
		s.ok("$JS.API.CONSUMER.DELETE.J.c", "")
		events := s.advisories("PAUSE")
		for _, pause := range []func(until string){
			func(until string) { s.configure("c", `"durable_name":"c",`+until) },
			func(until string) { s.ok("$JS.API.CONSUMER.PAUSE.J.c", "{"+until+"}") },
		} {
			until := `"pause_until":"` + time.Now().Add(5*time.Second).UTC().Format(time.RFC3339) + `"`
			pause(until)
			wantContains(s.t, next(s.t, events), `"paused":true`, until)
			wantContains(s.t, next(s.t, events), `"paused":false`, until)
			s.configure("c", `"durable_name":"c","description":"changed"`)
			quiet(s.t, events, 10*time.Second)
		}
	})
}

func TestPinsOfConsumer(t *testing.T) {
	runWithJobs(t, "limits", 5, `"durable_name":"c","priority_policy":"pinned_client","priority_groups":["g"]`, func(s jobQueueTest) {
		wantContains(s.t, s.pull("c", `{"group":"g","max_bytes":1}`), "409")
		if m := s.pull("c", "1"); m.subject != "j.1" || m.header != "" {
			s.t.Fatalf("a plain request got %+v", m)
		}
		first := s.pull("c", `{"group":"g"}`)
		wantContains(s.t, first, "Nats-Pin-Id")
		time.Sleep(time.Second)
		s.restart()
		if again := s.pull("c", `{"group":"g"}`); again.header == first.header {
			s.t.Fatalf("two clients hold %q", first.header)
		}
	})
}

func TestConsumersInheritServerLimits(t *testing.T) {
	s := startServer(t, func(o *Options) { o.Limits.MaxRequestBatch, o.Limits.DuplicateWindow = 250, time.Minute })
	wantContains(t, s.request("$JS.API.STREAM.CREATE.J", "", `{"name":"J","pedantic":true}`), "10157", "duplicate window")
	s.create(`{"name":"J"}`)
	create := func(config, rest string) message {
		return s.request("$JS.API.CONSUMER.CREATE.J.c", "", `{"stream_name":"J","config":{"ack_policy":"explicit","durable_name":"c"`+config+`}`+rest+`}`)
	}
	wantContains(t, create("", `,"pedantic":true`), "10157", "max_request_batch")
	wantContains(t, create(`,"num_replicas":3`, ""), "10074")
	wantContains(t, create("", ""), `"max_batch":250`)
	wantContains(t, create("", `,"action":"create"`), `"max_batch":250`)
	wantContains(t, s.request("$JS.API.STREAM.UPDATE.J", "", `{"name":"J","consumer_limits":{"max_ack_pending":10}}`), "10069", "violates consumers: c")
}

func TestInterestStreamDropsUnwantedMessages(t *testing.T) {
	runWithJobs(t, "limits", 4, `"durable_name":"c","filter_subjects":["j.1","j.2","j.3"]`, func(s jobQueueTest) {
		s.ok(s.pull("c", "1").reply, "")
		s.ok("$JS.API.STREAM.UPDATE.J", `{"name":"J","subjects":["j.*"],"retention":"interest"}`)
		s.await("J", hasMsgs(2))
		s.configure("c", `"durable_name":"c","filter_subject":"j.3"`)
		before := s.await("J", hasMsgs(1)).State
		s.ok("j.9", "nobody wants it")
		s.restart()
		if st := s.info("J").State; st.Msgs != 1 || st.LastSeq != 5 || !st.LastTime.After(before.LastTime) {
			s.t.Fatalf("the stream went from %+v to %+v", before, st)
		}
	})
}

func TestActiveActiveSources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, sites := startServer(t, nil), []string{"A", "B", "C"}
		config := func(site string, filter func(from string) string) string {
			var sources []string
			for _, from := range sites {
				if from != site {
					sources = append(sources, `{"name":"`+from+`","filter_subject":"`+filter(from)+`"}`)
				}
			}
			return `{"name":"` + site + `","subjects":["` + site + `.>"],"sources":[` + strings.Join(sources, ",") + `]}`
		}
		for _, site := range sites {
			s.create(config(site, func(from string) string { return from + ".>" }))
			s.ok(site+".1", "v")
		}
		for _, site := range sites {
			s.await(site, hasMsgs(3))
		}
		for _, filter := range []string{"", "A.>", "*.1"} {
			wantContains(t, s.request("$JS.API.STREAM.UPDATE.A", "", config("A", func(string) string { return filter })), "detected cycle")
		}
	})
}
