package compat

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/test/process"
)

var (
	grantsSeed = flag.Uint64("grants.seed", 1, "seed of TestClusterGrantsAgainstModel")
)

var (
	modelKeys    = []string{"a.1", "a.2", "b.1", "b.2", "c"}
	modelFilters = []string{">", "a.>", "b.*", "*.1", "a.1", "b.2", "c"}
	// modelUniverse adds keys that are never stored, so that no list of narrower filters covers a wider one.
	modelUniverse = append([]string{"z", "z.1", "z.z", "a.z", "a.z.z", "b.z", "b.z.z"}, modelKeys...)
)

// modelGrant and modelUser are the specification of grants.
type modelGrant struct {
	bucket, verdict string
	keys, actions   []string
}

type modelUser []modelGrant

func (u modelUser) may(action, bucket, key string) (allowed bool) {
	for _, g := range u {
		named, _ := path.Match(g.bucket, bucket)
		if named && slices.Contains(g.actions, action) && slices.ContainsFunc(g.keys, func(f string) bool { return subject.Match(f, key) }) {
			if g.verdict == "deny" {
				return false
			}
			allowed = true
		}
	}
	return allowed
}

// hears reports whether the user receives a republished key, given the permission to subscribe.
func (u modelUser) hears(bucket, key string, exclusive bool) bool {
	if !exclusive {
		u = append(modelUser{{"*", "allow", []string{">"}, []string{"read"}}}, u...)
	}
	return u.may("read", bucket, key)
}

// among returns the keys that match the filter, and those of them on which the user may perform the action.
func (u modelUser) among(keys []string, action, bucket, filter string) (matching, permitted []string) {
	for _, key := range keys {
		if subject.Match(filter, key) {
			matching = append(matching, key)
			if u.may(action, bucket, key) {
				permitted = append(permitted, key)
			}
		}
	}
	return matching, permitted
}

func (u modelUser) mayAll(action, bucket, filter string) bool {
	matching, permitted := u.among(modelUniverse, action, bucket, filter)
	return len(permitted) == len(matching)
}

func (u modelUser) maySome(action, bucket, filter string) bool {
	_, permitted := u.among(modelUniverse, action, bucket, filter)
	return len(permitted) > 0
}

func (u modelUser) opens(bucket string) bool {
	return u.maySome("read", bucket, ">") || u.maySome("write", bucket, ">") || u.maySome("admin", bucket, ">")
}

func (u modelUser) String() string {
	var entries []string
	for _, g := range u {
		entries = append(entries, fmt.Sprintf(`{bucket: %q, keys: ["%s"], %s: [%s]}`, g.bucket, strings.Join(g.keys, `", "`), g.verdict, strings.Join(g.actions, ", ")))
	}
	return "[" + strings.Join(entries, ", ") + "]"
}

func pickOne[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func randomUser(r *rand.Rand) (u modelUser) {
	for i := range 2 + r.IntN(3) {
		g := modelGrant{bucket: pickOne(r, "shop-*", "conf-*", "*"), verdict: "allow", keys: []string{pickOne(r, pickOne(r, modelFilters...), ">")}}
		g.actions = pickOne(r, []string{"read"}, []string{"write"}, []string{"read", "write"}, []string{"read", "write", "admin"})
		if i > 0 && r.IntN(2) == 0 {
			g.verdict, g.keys = "deny", []string{pickOne(r, modelFilters[1:]...)}
		}
		if r.IntN(3) == 0 {
			g.keys = append(g.keys, pickOne(r, modelFilters[1:]...))
		}
		u = append(u, g)
	}
	return u
}

func modelValue(bucket, key string) string { return "value(" + bucket + "/" + key + ")" }

// grantsTrial is one request of one user.
type grantsTrial struct {
	context.Context
	user                modelUser
	exclusive           bool
	js                  jetstream.JetStream
	api, put            string // the prefixes of requests and of writes
	bucket, key, filter string
	owner               jetstream.KeyValue // the bucket, opened without restrictions
	config              []byte             // of its stream
	watcher             string             // a consumer of the owner's
	service             *modelService
}

// modelService is an unrestricted client that answers a request for "BUCKET KEY" with that key's value.
type modelService struct {
	subject string
	idle    chan error // receives once for each message without a reply subject, after all earlier answers were applied
}

func newModelService(t *testing.T, nc *nats.Conn, subj, put string) *modelService {
	s := &modelService{subj, make(chan error, 1)}
	_, err := nc.Subscribe(subj, func(m *nats.Msg) {
		bucket, key, _ := strings.Cut(string(m.Data), " ")
		switch {
		case key == "":
			_ = m.Respond(nil)
		case m.Reply != "":
			_ = m.Respond([]byte(modelValue(bucket, key)))
		default: // A connection's writes are applied in order, and this one fails its condition.
			last := &nats.Msg{Subject: put + "$KV." + bucket + "." + key, Header: nats.Header{"Nats-Expected-Last-Subject-Sequence": {"0"}}}
			last.Data = []byte(modelValue(bucket, key))
			_, err := nc.RequestMsg(last, wait)
			s.idle <- err
		}
	})
	must(t, errors.Join(err, nc.Flush()))
	return s
}

func (x *grantsTrial) stream() string            { return "KV_" + x.bucket }
func (x *grantsTrial) subject(key string) string { return "$KV." + x.bucket + "." + key }

// send makes a request, and returns the reply or the error that it reports.
func (x *grantsTrial) send(subj, body string, header ...string) (*nats.Msg, error) {
	m := nats.NewMsg(subj)
	m.Data = []byte(body)
	for pair := range slices.Chunk(header, 2) {
		m.Header.Set(pair[0], pair[1])
	}
	reply, err := x.js.Conn().RequestMsgWithContext(x, m)
	if err != nil {
		return nil, err
	}
	var r struct{ Error *jetstream.APIError }
	if status := reply.Header.Get("Status"); status != "" {
		return nil, errors.New(status + " " + reply.Header.Get("Description"))
	} else if json.Unmarshal(reply.Data, &r) == nil && r.Error != nil {
		return nil, r.Error
	}
	return reply, nil
}

func (x *grantsTrial) ask(request, body string) error {
	_, err := x.send(x.api+request, body)
	return err
}

// needsRepublishRights reports whether an administrator may be refused a configuration only because it republishes. A
// server in another domain cannot see that this setting is unchanged.
func (x *grantsTrial) needsRepublishRights() bool {
	return strings.Contains(x.bucket, "-edge") && x.user.mayAll("admin", x.bucket, ">") && !x.user.mayAll("read", x.bucket, ">")
}

// snapshot receives a whole snapshot of the bucket.
func (x *grantsTrial) snapshot() error {
	sub, err := x.js.Conn().SubscribeSync(nats.NewInbox())
	if err != nil {
		return err
	}
	defer sub.Unsubscribe()
	if err := x.ask("STREAM.SNAPSHOT."+x.stream(), fmt.Sprintf(`{"deliver_subject":%q}`, sub.Subject)); err != nil {
		return err
	}
	for size := 0; ; {
		m, err := sub.NextMsgWithContext(x)
		if err != nil {
			return err
		}
		if status := m.Header.Get("Status"); status == "204" && size > 0 {
			return nil
		} else if status != "" {
			return fmt.Errorf("status %s after %d bytes", status, size)
		}
		size += len(m.Data)
	}
}

// lists compares the keys that a request has listed with the model.
func (x *grantsTrial) lists(got []string, err error) (bool, error) {
	_, want := x.user.among(modelKeys, "read", x.bucket, x.filter)
	slices.Sort(got)
	if err == nil && !slices.Equal(got, want) {
		err = fmt.Errorf("listed %q, want %q", got, want)
	}
	return x.user.maySome("read", x.bucket, x.filter), err
}

func (x *grantsTrial) page(request, body string) (keys []string, err error) {
	reply, err := x.send(x.api+request+x.stream()+"."+x.subject(x.filter), body)
	if err != nil {
		return nil, err
	}
	var page struct{ Keys, Entries []struct{ Key string } }
	err = json.Unmarshal(reply.Data, &page)
	for _, k := range append(page.Keys, page.Entries...) {
		keys = append(keys, k.Key)
	}
	slices.Sort(keys)
	return slices.Compact(keys), err
}

func (x *grantsTrial) revision() uint64 {
	e, err := x.owner.Get(x, x.key)
	if err != nil {
		panic(err) // Every trial leaves all keys in place.
	}
	return e.Revision()
}

// restore puts back the keys that a trial has removed.
func (x *grantsTrial) restore(filter string, err error) error {
	for _, key := range modelKeys {
		if err == nil && subject.Match(filter, key) {
			_, err = x.owner.PutString(x, key, modelValue(x.bucket, key))
		}
	}
	return err
}

// grantsRequests return whether the model permits a request, and its result.
var grantsRequests = map[string]func(x *grantsTrial) (permitted bool, err error){
	"put": func(x *grantsTrial) (bool, error) {
		_, err := x.send(x.put+x.subject(x.key), modelValue(x.bucket, x.key))
		return x.user.may("write", x.bucket, x.key), err
	},
	"put as a reply subject": func(x *grantsTrial) (bool, error) {
		nc, request, before := x.js.Conn(), []byte(x.bucket+" "+x.key), x.revision()
		err := errors.Join(nc.PublishRequest(x.service.subject, x.put+x.subject(x.key), request), nc.Publish(x.service.subject, request))
		select {
		case failed := <-x.service.idle:
			err = errors.Join(err, failed)
		case <-x.Done():
			err = x.Err()
		}
		if err == nil && x.revision() == before {
			err = errors.New("permissions violation: " + x.bucket) // The refusal is asynchronous, and a leaf connection gets none.
		}
		return x.user.may("write", x.bucket, x.key), err
	},
	"purge": func(x *grantsTrial) (bool, error) {
		_, err := x.send(x.put+x.subject(x.key), "", "KV-Operation", "PURGE", "Nats-Rollup", "sub")
		return x.user.may("write", x.bucket, x.key), x.restore(x.key, err)
	},
	"rollup": func(x *grantsTrial) (bool, error) {
		_, err := x.send(x.put+x.subject(x.key), modelValue(x.bucket, x.key), "Nats-Rollup", "all")
		return x.user.mayAll("write", x.bucket, ">"), x.restore(">", err)
	},
	"transaction": func(x *grantsTrial) (bool, error) {
		_, err := x.send(x.put+x.subject(x.key), modelValue(x.bucket, x.key), "Nats-Batch-Id", nats.NewInbox()[7:], "Nats-Batch-Sequence", "1", "Nats-Batch-Commit", "1")
		return x.user.may("write", x.bucket, x.key), err
	},
	"condition on another key": func(x *grantsTrial) (bool, error) {
		_, err := x.send(x.put+x.subject("c"), modelValue(x.bucket, "c"),
			"Nats-Expected-Last-Subject-Sequence", fmt.Sprint(x.revision()), "Nats-Expected-Last-Subject-Sequence-Subject", x.subject(x.key))
		return x.user.may("write", x.bucket, "c") && (x.user.may("read", x.bucket, x.key) || x.user.may("write", x.bucket, x.key)), err
	},
	"delete by filter": func(x *grantsTrial) (bool, error) {
		return x.user.mayAll("write", x.bucket, x.filter), x.restore(x.filter, x.ask("CLEAT.DELETE."+x.stream()+"."+x.subject(x.filter), ""))
	},
	"increment with options": func(x *grantsTrial) (bool, error) {
		// The values are no integers, and "z" does not exist. Only a user who may read the key learns either.
		key, want := x.key, "not a decimal"
		if x.filter == ">" {
			key, want = "z", "no message found"
		}
		err := x.ask("CLEAT.INCR."+x.bucket+"."+key, `{"keep_expiry":true,"must_exist":true}`)
		if err == nil {
			err = errors.New("it was stored")
		} else if strings.Contains(err.Error(), want) {
			err = nil
		}
		return x.user.may("read", x.bucket, key) && x.user.may("write", x.bucket, key), err
	},
	"touch": func(x *grantsTrial) (bool, error) {
		return x.user.may("read", x.bucket, x.key) && x.user.may("write", x.bucket, x.key), x.ask("CLEAT.TOUCH."+x.bucket+"."+x.key, "")
	},
	"compact a key": func(x *grantsTrial) (bool, error) {
		permitted := x.user.may("write", x.bucket, x.key)
		if !permitted && x.user.may("admin", x.bucket, x.key) {
			return true, nil // It depends on whether the write is denied or only not granted; see TestDecide.
		}
		return permitted, x.ask("STREAM.PURGE."+x.stream(), fmt.Sprintf(`{"filter":%q,"keep":1}`, x.subject(x.key)))
	},
	"lease": func(x *grantsTrial) (bool, error) {
		reply, err := x.send(x.api+"CLEAT.LEASE.GRANT."+x.bucket, `{"ttl":60000000000}`)
		var lease struct{ ID string }
		if err == nil && json.Unmarshal(reply.Data, &lease) == nil {
			err = errors.Join(x.ask("CLEAT.LEASE.RENEW."+x.bucket+"."+lease.ID, ""), x.ask("CLEAT.LEASE.REVOKE."+x.bucket+"."+lease.ID, ""))
		}
		return x.user.maySome("write", x.bucket, ">"), err
	},
	"get": func(x *grantsTrial) (bool, error) {
		return x.user.may("read", x.bucket, x.key), x.ask("DIRECT.GET."+x.stream()+"."+x.subject(x.key), "")
	},
	"get as JSON": func(x *grantsTrial) (bool, error) {
		return x.user.may("read", x.bucket, x.key), x.ask("STREAM.MSG.GET."+x.stream(), fmt.Sprintf(`{"last_by_subj":%q}`, x.subject(x.key)))
	},
	"get a revision": func(x *grantsTrial) (bool, error) {
		return x.user.may("read", x.bucket, x.key), x.ask("DIRECT.GET."+x.stream(), fmt.Sprintf(`{"seq":%d}`, x.revision()))
	},
	"get a revision as JSON": func(x *grantsTrial) (bool, error) {
		return x.user.may("read", x.bucket, x.key), x.ask("STREAM.MSG.GET."+x.stream(), fmt.Sprintf(`{"seq":%d}`, x.revision()))
	},
	"get the next": func(x *grantsTrial) (bool, error) {
		return x.user.mayAll("read", x.bucket, x.filter), x.ask("DIRECT.GET."+x.stream(), fmt.Sprintf(`{"seq":1,"next_by_subj":%q}`, x.subject(x.filter)))
	},
	"get many": func(x *grantsTrial) (bool, error) {
		return x.user.mayAll("read", x.bucket, x.filter), x.ask("DIRECT.GET."+x.stream(), fmt.Sprintf(`{"multi_last":[%q]}`, x.subject(x.filter)))
	},
	"range":     func(x *grantsTrial) (bool, error) { return x.lists(x.page("CLEAT.RANGE.", `{"values":true}`)) },
	"past read": func(x *grantsTrial) (bool, error) { return x.lists(x.page("CLEAT.AT.", "")) },
	"changes":   func(x *grantsTrial) (bool, error) { return x.lists(x.page("CLEAT.AT.", `{"changes":{}}`)) },
	"subjects in the info": func(x *grantsTrial) (bool, error) {
		reply, err := x.send(x.api+"STREAM.INFO."+x.stream(), fmt.Sprintf(`{"subjects_filter":%q}`, x.subject(x.filter)))
		var info struct {
			jetstream.StreamInfo
			Total int
		}
		var keys []string
		if err == nil && json.Unmarshal(reply.Data, &info) == nil {
			for subj := range info.State.Subjects {
				keys = append(keys, strings.TrimPrefix(subj, x.subject("")))
			}
			if info.Total != len(keys) {
				err = fmt.Errorf("counted %d keys, listed %q", info.Total, keys)
			}
		}
		return x.lists(keys, err)
	},
	"watch": func(x *grantsTrial) (bool, error) {
		kv, err := x.js.KeyValue(x, x.bucket)
		if err != nil {
			return x.lists(nil, err)
		}
		w, err := kv.Watch(x, x.filter)
		if err != nil {
			return x.lists(nil, err)
		}
		defer w.Stop()
		var keys []string
		for e := <-w.Updates(); e != nil; e = <-w.Updates() {
			keys = append(keys, e.Key())
		}
		// Updates arrive in order, so a hidden one would show up among the readable ones.
		err = x.restore(">", x.Err())
		for _, key := range keys {
			if e := <-w.Updates(); e == nil || !x.user.may("read", x.bucket, e.Key()) {
				err = fmt.Errorf("got the update %v while waiting for %s", e, key)
			}
		}
		return x.lists(keys, err)
	},
	"pull": func(x *grantsTrial) (bool, error) {
		c, err := x.js.CreateConsumer(x, x.stream(), jetstream.ConsumerConfig{
			FilterSubject: x.subject(x.filter), AckPolicy: jetstream.AckNonePolicy, DeliverPolicy: jetstream.DeliverLastPerSubjectPolicy,
		})
		if err != nil {
			return x.lists(nil, err)
		}
		var keys []string
		for range c.CachedInfo().NumPending {
			m, err := c.Next(jetstream.FetchMaxWait(wait))
			if err != nil {
				return true, err
			}
			keys = append(keys, strings.TrimPrefix(m.Subject(), x.subject("")))
		}
		_, err = c.Info(x)
		return x.lists(keys, errors.Join(err, x.js.DeleteConsumer(x, x.stream(), c.CachedInfo().Name)))
	},
	"durable consumer": func(x *grantsTrial) (bool, error) {
		_, err := x.js.CreateConsumer(x, x.stream(), jetstream.ConsumerConfig{Durable: "d", FilterSubject: x.subject(x.filter)})
		if err == nil {
			err = x.js.DeleteConsumer(x, x.stream(), "d")
		}
		return x.user.mayAll("read", x.bucket, x.filter), err
	},
	"another user's watcher": func(x *grantsTrial) (bool, error) {
		if x.user.mayAll("read", x.bucket, ">") && x.user.mayAll("admin", x.bucket, ">") {
			return true, x.ask("CONSUMER.INFO."+x.stream()+"."+x.watcher, "")
		}
		if reply, err := x.send(x.api+"CONSUMER.LIST."+x.stream(), ""); err == nil && strings.Contains(string(reply.Data), x.watcher) {
			return false, nil
		}
		var err error
		for _, request := range []string{"INFO", "MSG.NEXT", "RESET", "PAUSE", "DELETE"} {
			if err = x.ask("CONSUMER."+request+"."+x.stream()+"."+x.watcher, ""); err == nil {
				return false, nil
			}
		}
		return false, err
	},
	"mirror": func(x *grantsTrial) (bool, error) {
		name := "KV_" + x.bucket + "-copy"
		err := x.ask("STREAM.CREATE."+name, fmt.Sprintf(`{"name":%q,"mirror":{"name":%q,"filter_subject":%q}}`, name, x.stream(), x.subject(x.filter)))
		if err == nil {
			_ = x.ask("STREAM.DELETE."+name, "") // If that is refused, the next mirror is.
			return x.user.mayAll("admin", x.bucket, ">") && x.user.mayAll("read", x.bucket, x.filter), nil
		}
		return false, errors.New("permissions violation: " + x.bucket) // Only the success of a mirror is compared.
	},
	"snapshot": func(x *grantsTrial) (bool, error) {
		return x.user.mayAll("read", x.bucket, ">"), x.snapshot()
	},
	"declare": func(x *grantsTrial) (bool, error) {
		if x.needsRepublishRights() {
			return true, nil
		}
		return x.user.opens(x.bucket), errors.Join(x.ask("INFO", ""), x.ask("STREAM.CREATE."+x.stream(), string(x.config)), x.ask("STREAM.UPDATE."+x.stream(), string(x.config)))
	},
	"configure": func(x *grantsTrial) (bool, error) {
		if x.needsRepublishRights() {
			return true, nil
		}
		err := x.ask("STREAM.UPDATE."+x.stream(), `{"description":"changed",`+string(x.config[1:]))
		if err == nil {
			err = x.ask("STREAM.UPDATE."+x.stream(), string(x.config))
		}
		return x.user.mayAll("admin", x.bucket, ">"), err
	},
	"republish": func(x *grantsTrial) (bool, error) { // eavesdrop checks the keys that must not arrive.
		sub, err := x.js.Conn().SubscribeSync("changes." + x.bucket + "." + x.key)
		if err != nil {
			return true, err
		}
		defer sub.Unsubscribe()
		if err = errors.Join(x.js.Conn().Flush(), x.restore(">", nil)); err == nil && x.user.hears(x.bucket, x.key, x.exclusive) {
			_, err = sub.NextMsgWithContext(x)
		}
		return true, err
	},
	"list buckets": func(x *grantsTrial) (bool, error) {
		reply, err := x.send(x.api+"STREAM.NAMES", "")
		if err == nil && strings.Contains(string(reply.Data), `"`+x.stream()+`"`) != x.user.opens(x.bucket) {
			err = fmt.Errorf("listed %s", reply.Data)
		}
		return true, err
	},
}

func httpRequests(u httpUser) map[string]func(x *grantsTrial) (bool, error) {
	do := func(x *grantsTrial, method, path, body string) (string, error) {
		r, err := http.NewRequestWithContext(x, method, "http://"+u.address+"/v1/kv/"+x.bucket+path, strings.NewReader(body))
		must(u.t, err)
		r.SetBasicAuth(u.login.user, u.login.password)
		resp, err := http.DefaultClient.Do(r)
		must(u.t, err)
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if resp.StatusCode == http.StatusForbidden {
			err = errors.New(string(text))
		} else if resp.StatusCode >= 300 {
			err = errors.New(resp.Status)
		}
		return string(text), err
	}
	return map[string]func(x *grantsTrial) (bool, error){
		"get": func(x *grantsTrial) (bool, error) {
			_, err := do(x, http.MethodGet, "/"+x.key, "")
			return x.user.may("read", x.bucket, x.key), err
		},
		"put": func(x *grantsTrial) (bool, error) {
			_, err := do(x, http.MethodPut, "/"+x.key, modelValue(x.bucket, x.key))
			return x.user.may("write", x.bucket, x.key), err
		},
		"list": func(x *grantsTrial) (bool, error) {
			x.filter = ">"
			text, err := do(x, http.MethodGet, "", "")
			return x.lists(slices.DeleteFunc(slices.Clone(modelKeys), func(key string) bool { return !strings.Contains(text, `"`+key+`"`) }), err)
		},
	}
}

var (
	seenValue = regexp.MustCompile(`value\(([\w-]+)/([\w.]+)\)`)
	seenKey   = regexp.MustCompile(`\$KV\.([\w-]+)\.([\w.]*\w)(?:[^.\w]|$)`)
	seenData  = regexp.MustCompile(`"(?:data|value)":"([^"]+)"`)
)

// eavesdrop subscribes to all that the user may subscribe to, and fails the test if a message has an unreadable key or
// value. named returns the keys that the user's own requests have named.
func eavesdrop(t *testing.T, nc *nats.Conn, u modelUser, exclusive bool) (named func(bucket string, keys ...string)) {
	var own sync.Map
	check := func(m *nats.Msg) {
		m.Header.Del("Nats-Expected-Last-Subject-Sequence-Subject") // A writer's headers are part of its value.
		text := fmt.Sprint(m.Subject, " ", m.Header, " ", string(m.Data))
		for _, encoded := range seenData.FindAllStringSubmatch(text, -1) {
			data, _ := base64.StdEncoding.DecodeString(encoded[1])
			text += " " + string(data)
		}
		for _, re := range []*regexp.Regexp{seenValue, seenKey} {
			for _, found := range re.FindAllStringSubmatch(text, -1) {
				if strings.HasPrefix(m.Subject, "changes.") && u.hears(found[1], found[2], exclusive) {
					continue
				}
				_, echoed := own.Load(found[1] + found[2])
				if !u.may("read", found[1], found[2]) && !(echoed && re == seenKey && !strings.HasPrefix(m.Subject, "$KV.")) {
					t.Errorf("user %v received %s in %s", u, found[0], text)
				}
			}
		}
	}
	for _, subj := range []string{"_INBOX.>", "$KV.>", "changes.>"} {
		_, err := nc.Subscribe(subj, check)
		must(t, err)
	}
	return func(bucket string, keys ...string) {
		for _, key := range keys {
			own.Store(bucket+key, true)
		}
	}
}

// Random users send every type of request over every way in. Each outcome must be the model's, a refusal must name the
// bucket, and nothing that a user receives may contain a key or value that it cannot read.
func TestClusterGrantsAgainstModel(t *testing.T) {
	t.Logf("-grants.seed=%d", *grantsSeed)
	r := rand.New(rand.NewPCG(*grantsSeed, 0))
	rounds := []grantsRound{randomRound(r, false), randomRound(r, true)}
	r.Shuffle(len(rounds), func(i, j int) { rounds[i], rounds[j] = rounds[j], rounds[i] })
	var entries, imported, links, linked []string
	ports, httpAddress := []string{leafPort(t), leafPort(t), leafPort(t)}, freeAddress(t)
	for i := range rounds[0].users {
		entries = append(entries, fmt.Sprintf("{user: u%d, password: pw, permissions: $SUBJECTS, kv: $G%[1]d}", i))
		imported = append(imported, fmt.Sprintf("{user: i%d, password: pw, permissions: $SUBJECTS, kv: $G%[1]d}", i))
		links = append(links, fmt.Sprintf(`{url: "nats-leaf://u%d:pw@%s", account: L%[1]d}`, i, ports[i%len(ports)]))
		linked = append(linked, fmt.Sprintf("L%d { users: [{user: l%[1]d, password: pw}] }", i))
	}
	hub := process.NewWrittenCluster(t, 3, func(i int, s *process.Server, routes []string) string {
		settings := fmt.Sprintf("kv { exclusive_grants: $EXCLUSIVE\n%s }", map[int]string{0: fmt.Sprintf("http: %q", httpAddress)}[i])
		return fmt.Sprintf(`%v
			server_name: hub%d, listen: %q, http: %q, jetstream { store_dir: %q, domain: hub }
			cluster { name: hub, listen: %q, routes: ["nats://%s"] }
			leafnodes { listen: %q, no_advertise: true }
			accounts {
				APP { jetstream: enabled, users: [{user: app, password: pw}, %s]
					exports: [{service: "$JS.API.>", response_type: stream}, {service: "$KV.>"}, {stream: "_INBOX.>"}, {stream: "changes.>"}] }
				IMPORTER { users: [{user: importer, password: pw}, %s], imports: [{stream: {account: APP, subject: "_INBOX.>"}}, {stream: {account: APP, subject: "changes.>"}},
					{service: {account: APP, subject: "$JS.API.>"}, to: "app.api.>"}, {service: {account: APP, subject: "$KV.>"}, to: "app.api.$KV.>"}] }
			}
			%s
			`, rounds[0], i, s.Addr, s.HTTP, filepath.Join(s.Dir, "data"), routes[i], strings.Join(routes, `", "nats://`), ports[i],
			strings.Join(entries, ", "), strings.Join(imported, ", "), settings)
	})
	edge := leafServer(t, "edge", nil, fmt.Sprintf(`remotes: [{url: "nats-leaf://app:pw@%s", account: APP}]`, ports[2]),
		rounds[0].String(), "kv { exclusive_grants: $EXCLUSIVE }", fmt.Sprintf("accounts { APP { users: [{user: app, password: pw}, %s] } }", strings.Join(entries, ", ")))
	linkedEdge := leafServer(t, "links", nil, "remotes: ["+strings.Join(links, ", ")+"]", "accounts {\n"+strings.Join(linked, "\n")+"\n}")

	ways := []grantsWay{
		{name: "replica", servers: hub, replicas: 3, user: "u"},
		{name: "forwarded", servers: hub, replicas: 1, user: "u"},
		{name: "domain", servers: hub, replicas: 1, user: "u", prefix: "$JS.hub.API"},
		{name: "import", servers: hub, replicas: 1, user: "i", prefix: "app.api"},
		{name: "edge", servers: []*process.Server{edge}, replicas: 1, user: "u", prefix: "$JS.hub.API"},
		{name: "link", servers: []*process.Server{linkedEdge}, replicas: 1, user: "l", prefix: "$JS.hub.API"},
		{name: "http", servers: hub, replicas: 1, user: "u", http: httpAddress},
	}
	var buckets [][]grantsTrial
	for i, way := range ways {
		at, user := hub[0], "app"
		switch way.name {
		case "import":
			user = "importer"
		case "edge":
			at = edge
		}
		buckets = append(buckets, way.buckets(t, hub[i%3], at.Connect(t, nats.UserInfo(user, "pw"))))
	}
	for n, round := range rounds {
		if n > 0 {
			watchAcrossReload(t, hub[0], buckets[0], rounds[n-1], round, append(hub, edge))
		}
		for i, way := range ways {
			t.Run(fmt.Sprintf("%s,exclusive=%t", way.name, round.exclusive), func(t *testing.T) {
				way.run(t, rand.New(rand.NewPCG(*grantsSeed, uint64(n*len(ways)+i+1))), buckets[i], round)
			})
		}
	}
}

// grantsRound is the configuration between two reloads.
type grantsRound struct {
	users     []modelUser
	exclusive bool // The users may then publish to every subject, which must give them nothing.
}

func randomRound(r *rand.Rand, exclusive bool) grantsRound {
	return grantsRound{[]modelUser{randomUser(r), randomUser(r), randomUser(r)}, exclusive}
}

// String returns the variables of the configuration.
func (g grantsRound) String() string {
	text := `EXCLUSIVE: false, SUBJECTS: {publish: "changes.>", subscribe: "changes.>"}`
	if g.exclusive {
		text = `EXCLUSIVE: true, SUBJECTS: {publish: ">", subscribe: ">"}`
	}
	for i, u := range g.users {
		text += fmt.Sprintf("\nG%d: %v", i, u)
	}
	return text
}

// watchAcrossReload reloads the servers. Watchers that were running must then get exactly the changes that the new grants
// permit.
func watchAcrossReload(t *testing.T, at *process.Server, buckets []grantsTrial, old, next grantsRound, servers []*process.Server) {
	var checks []func()
	for i, user := range next.users {
		js := connectJS(t, at, nats.UserInfo(fmt.Sprint("u", i), "pw"))
		defer js.Conn().Close()
		for _, x := range buckets {
			if !old.users[i].maySome("read", x.bucket, ">") {
				continue
			}
			kv, err := js.KeyValue(x, x.bucket)
			must(t, err)
			w, err := kv.WatchAll(x)
			must(t, err)
			for <-w.Updates() != nil {
			}
			checks = append(checks, func() {
				for _, missing := user.among(modelKeys, "read", x.bucket, ">"); len(missing) > 0; {
					e := <-w.Updates()
					if e == nil || !user.may("read", x.bucket, e.Key()) {
						t.Fatalf("got %v while waiting for %q; user %v, earlier %v", e, missing, user, old.users[i])
					}
					missing = slices.DeleteFunc(missing, func(key string) bool { return key == e.Key() })
				}
			})
		}
	}
	for _, s := range servers {
		reconfigure(t, s, old.String(), next.String())
	}
	for _, x := range buckets {
		must(t, x.restore(">", nil))
	}
	for _, check := range checks {
		check()
	}
}

// grantsWay is a way from users with grants to the hub's buckets.
type grantsWay struct {
	name         string
	servers      []*process.Server
	replicas     int
	user, prefix string // of the users' names, and of the API
	http         string // if set, the address of the HTTP API
}

// buckets creates the way's buckets, and returns a trial for each that lacks only the user and the keys. The
// way's modelService runs on the given connection.
func (way *grantsWay) buckets(t *testing.T, hub *process.Server, nc *nats.Conn) (trials []grantsTrial) {
	admin, err := jetstream.New(hub.Connect(t, nats.UserInfo("app", "pw")))
	must(t, err)
	service := newModelService(t, nc, "changes.service-"+way.name, strings.TrimPrefix(way.prefix+".", "."))
	for _, bucket := range []string{"shop-" + way.name, "conf-" + way.name} {
		x := grantsTrial{Context: testContext(t), bucket: bucket, api: "$JS.API.", watcher: "theirs", service: service}
		if way.prefix != "" {
			x.api, x.put = way.prefix+".", way.prefix+"."
		}
		cfg := jetstream.StreamConfig{
			Name: x.stream(), Subjects: []string{x.subject(">")}, Replicas: way.replicas, MaxMsgsPerSubject: 3, Discard: jetstream.DiscardNew,
			AllowRollup: true, DenyDelete: true, AllowDirect: true, AllowAtomicPublish: true, Metadata: map[string]string{"cleat.retain": "1h"},
			RePublish: &jetstream.RePublish{Source: x.subject(">"), Destination: "changes." + bucket + ".>"},
		}
		_, err := createStream(t, admin, cfg).CreateConsumer(x, jetstream.ConsumerConfig{Name: x.watcher, AckPolicy: jetstream.AckNonePolicy, InactiveThreshold: time.Hour})
		must(t, err)
		x.config, err = json.Marshal(cfg)
		must(t, err)
		x.owner, err = admin.KeyValue(x, bucket)
		must(t, x.restore(">", err))
		_, err = x.owner.WatchAll(x, jetstream.UpdatesOnly()) // Traffic to overhear.
		must(t, err)
		trials = append(trials, x)
	}
	return trials
}

func (way *grantsWay) run(t *testing.T, r *rand.Rand, buckets []grantsTrial, round grantsRound) {
	for i, user := range round.users {
		name := fmt.Sprint(way.user, i)
		nc := way.servers[i%len(way.servers)].Connect(t, nats.UserInfo(name, "pw"))
		js, err := jetstream.NewWithAPIPrefix(nc, buckets[0].api)
		must(t, err)
		named, requests := eavesdrop(t, nc, user, round.exclusive), grantsRequests
		if way.http != "" {
			requests = httpRequests(httpUser{t: t, address: way.http, login: login{user: name, password: "pw"}})
		}
		for _, x := range buckets {
			x.js = js
			named(x.bucket, "probe") // While a leaf reconnects, "no responders" repeats the request's subject.
			eventually(t, "the way is open", func() bool {
				short, cancel := context.WithTimeout(x, time.Second)
				defer cancel()
				_, err := nc.RequestWithContext(short, x.api+"DIRECT.GET."+x.stream()+"."+x.subject("probe"), nil)
				_, info := js.AccountInfo(short)
				_, service := nc.RequestWithContext(short, x.service.subject, nil)
				return err == nil && info == nil && service == nil
			})
		}
		for _, request := range slices.Repeat(slices.Sorted(maps.Keys(requests)), len(grantsRequests)/len(requests)) {
			x := pickOne(r, buckets...)
			x.user, x.js, x.key, x.filter = user, js, pickOne(r, modelKeys...), pickOne(r, pickOne(r, modelFilters...), ">")
			x.exclusive = round.exclusive
			named(x.bucket, x.filter)
			ctx, cancel := context.WithTimeout(x.Context, 2*wait)
			x.Context = ctx
			permitted, err := requests[request](&x)
			cancel()
			refused := err != nil && strings.Contains(err.Error(), "permissions violation") && strings.Contains(err.Error(), x.bucket)
			if permitted && err != nil || !permitted && !refused {
				t.Errorf("%s of key %s or filter %s in %s: permitted is %t, but the error is %v; user %v", request, x.key, x.filter, x.bucket, permitted, err, user)
			}
		}
		nc.Close()
	}
}
