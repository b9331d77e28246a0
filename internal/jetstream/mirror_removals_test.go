package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
)

func TestMirrorLosesKeysThatLeftWithoutMarker(t *testing.T) {
	for name, c := range map[string]struct {
		config, header string
		purge          bool
		within         time.Duration
	}{
		"bucket TTL":  {config: `"max_age":20000000000,`, within: 8 * time.Second},
		"per-key TTL": {config: `"allow_msg_ttl":true,`, header: "Nats-TTL: 20", within: 8 * time.Second},
		"purge":       {purge: true, within: 8 * time.Second},
	} {
		for _, way := range []string{"same account", "over a link"} {
			t.Run(name+"/"+way, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					l := startLink(t, ">")
					edge, origin := l.edge, `"mirror":{"name":"KV_o",`+overLink+`}`
					if way == "same account" {
						edge, origin = l.hub, `"mirror":{"name":"KV_o"}`
					}
					l.hub.create(bucketConfig("o", c.config+`"subjects":["$KV.o.>"]`))
					edge.create(bucketConfig("m", origin))
					holds := func(n uint64) func() bool { return func() bool { return edge.info("KV_m").State.Msgs == n } }
					l.hub.request("$KV.o.first", c.header, "v")
					time.Sleep(10 * time.Second)
					l.hub.request("$KV.o.second", c.header, "v")
					time.Sleep(9 * time.Second)
					for left := uint64(2); left > 0; left-- {
						if !holds(left)() {
							t.Fatalf("the mirror should still have %d keys: %+v", left, edge.info("KV_m").State)
						}
						if c.purge {
							l.hub.ok(apiPrefix+"STREAM.PURGE.KV_o", fmt.Sprintf(`{"keep":%d}`, left-1))
						}
						within(t, c.within+time.Duration(2-left)*10*time.Second, "the key is removed", holds(left-1))
					}
				})
			})
		}
	}
}

// The mirror of an idle bucket sends no requests, and the mirror of a stream that is not a bucket keeps everything.
func TestMirrorComparesOnlyAfterRemovals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLink(t, ">")
		l.hub.originBucket("o")
		l.hub.create(bucketConfig("short", `"max_age":5000000000,"subjects":["$KV.short.>"]`))
		l.hub.create(`{"name":"archive","mirror":{"name":"KV_short"}}`)
		l.hub.ok("$KV.short.k", "v")
		for k := range 100 {
			l.hub.ok(fmt.Sprint("$KV.o.", k), "v")
		}
		l.edge.create(bucketConfig("m", `"mirror":{"name":"KV_o",`+overLink+`}`))
		time.Sleep(10 * time.Second)
		var listings text
		l.hub.account.Subscribe(apiPrefix+">", "", func(m *broker.Msg) { _, _ = listings.Write([]byte(m.Subject)) })
		time.Sleep(3 * time.Minute)
		if got := listings.String(); got != "" || l.hub.info("archive").State.Msgs != 1 {
			t.Errorf("requests: %s; the archive: %+v", got, l.hub.info("archive").State)
		}
	})
}

func TestWatcherOfMirrorCountsMissedRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startLink(t, ">")
		l.hub.originBucket("o")
		l.hub.ok("$KV.o.a", "1")
		strict := `"metadata":{"` + api.MetadataResume + `":"strict"},`
		l.edge.create(bucketConfig("all", strict+`"mirror":{"name":"KV_o",`+overLink+`}`))
		l.edge.create(bucketConfig("part", `"mirror":{"name":"KV_o","filter_subject":"$KV.o.a",`+overLink+`}`))
		time.Sleep(5 * time.Second)
		watch := func(bucket, name, more string) string {
			return l.edge.request(apiPrefix+"CONSUMER.CREATE.KV_"+bucket+"."+name, "",
				`{"stream_name":"KV_`+bucket+`","config":{`+more+`"ack_policy":"none","deliver_subject":"_INBOX.`+bucket+name+`"}}`).data
		}
		skips := func(bucket, name string) bool {
			return strings.Contains(l.edge.ok(apiPrefix+"CONSUMER.INFO.KV_"+bucket+"."+name, "").data, `"num_skips":1`)
		}
		watch("all", "w", "")
		watch("part", "w", "")
		for _, key := range []string{"b", "a"} {
			l.hub.ok("$KV.o."+key, "2")
			time.Sleep(time.Second)
		}
		if skips("all", "w") || skips("part", "w") {
			t.Fatal("a skip was counted although every revision was copied")
		}
		l.cut.Store(true)
		for range 5 {
			l.hub.ok(apiPrefix+"STREAM.PURGE.KV_o", `{"filter":"$KV.o.a"}`) // The feed would replay overwritten values.
			l.hub.ok("$KV.o.a", "3")
		}
		time.Sleep(time.Second)
		l.cut.Store(false)
		within(t, time.Minute, "the skip is counted", func() bool { return skips("all", "w") })
		if r := watch("all", "old", `"deliver_policy":"by_start_sequence","opt_start_seq":3,`); !strings.Contains(r, "cannot resume") {
			t.Errorf("a strict resume across the missed revisions: %s", r)
		}
		if r := watch("all", "new", `"deliver_policy":"by_start_sequence","opt_start_seq":8,`); strings.Contains(r, `"error"`) || skips("all", "new") {
			t.Errorf("a resume after the missed revisions: %s", r)
		}
	})
}
