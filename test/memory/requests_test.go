//go:build linux

package memory

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"
)

// These are the requests of TestSlowClients. Each checks what it receives.

func (v *visitor) subject(k int) string { return "$KV." + v.b.name + "." + key(k) }

func (v *visitor) checkValue(name string, value []byte) error {
	k, err := strconv.Atoi(name[strings.LastIndex(name, "key")+len("key"):])
	if err != nil || !bytes.Equal(value, v.b.value(k)) {
		return fmt.Errorf("%s has a wrong value of %d bytes", name, len(value))
	}
	return nil
}

// collect sends requests, each a subject and a body, and passes a number of replies to fn.
func (v *visitor) collect(replies int, fn func(*nats.Msg) error, requests ...[2]string) error {
	inbox := v.nc.NewInbox()
	sub, err := v.nc.SubscribeSync(inbox)
	if err != nil {
		return err
	}
	defer sub.Unsubscribe()
	for _, r := range requests {
		if err := v.nc.PublishRequest(r[0], inbox, []byte(r[1])); err != nil {
			return err
		}
	}
	for range replies {
		m, err := sub.NextMsgWithContext(v.ctx)
		switch {
		case err != nil:
		case m.Header.Get("Status") == "429":
			err = errRetry
		default:
			err = fn(m)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (v *visitor) checkDirect(m *nats.Msg) error {
	if status := m.Header.Get("Status"); status != "" {
		return fmt.Errorf("status %s %s", status, m.Header.Get("Description"))
	}
	return v.checkValue(m.Header.Get("Nats-Subject"), m.Data)
}

func (v *visitor) gets() error {
	prefix := "$JS.API.DIRECT.GET.KV_" + v.b.name + "."
	return v.collect(2, v.checkDirect, [2]string{prefix + v.subject(v.i)}, [2]string{prefix + v.subject(v.i+1)})
}

func (v *visitor) multiGet() error {
	body := fmt.Sprintf(`{"multi_last":[%q,%q]}`, v.subject(v.i), v.subject(v.i+1))
	return v.collect(2, v.checkDirect, [2]string{"$JS.API.DIRECT.GET.KV_" + v.b.name, body})
}

// smallGets asks for 2 MB in small replies.
func (v *visitor) smallGets() error {
	requests := make([][2]string, 2000)
	for i := range requests {
		requests[i][0] = "$JS.API.DIRECT.GET.KV_" + v.b.name + ".$KV." + v.b.name + ".small"
	}
	return v.collect(len(requests), func(m *nats.Msg) error {
		if len(m.Data) != 1000 {
			return fmt.Errorf("a reply of %d bytes: %v", len(m.Data), m.Header)
		}
		return nil
	}, requests...)
}

// apiReply has the fields of several replies.
type apiReply struct {
	Error   *jetstream.APIError
	Message struct{ Data []byte }
	Keys    []struct {
		Key   string
		Value []byte
	}
}

func (v *visitor) request(m *nats.Msg) (reply apiReply, err error) {
	if m, err = v.nc.RequestMsgWithContext(v.ctx, m); err == nil {
		err = json.Unmarshal(m.Data, &reply)
	}
	switch {
	case err != nil || reply.Error == nil:
		return reply, err
	case reply.Error.Code == http.StatusTooManyRequests, reply.Error.ErrorCode == 10008:
		return reply, errRetry
	case reply.Error.ErrorCode == 10176: // On a busy machine, a stalled transaction outlasts its idle timeout.
		return reply, errRetry
	}
	return reply, reply.Error
}

func (v *visitor) storedGet() error {
	reply, err := v.request(&nats.Msg{Subject: "$JS.API.STREAM.MSG.GET.KV_" + v.b.name, Data: fmt.Appendf(nil, `{"last_by_subj":%q}`, v.subject(v.i))})
	if err != nil {
		return err
	}
	return v.checkValue(key(v.i), reply.Message.Data)
}

// after returns a position in key order from which two large values follow.
func (v *visitor) after() string { return key(100 + v.i%200) }

func (v *visitor) checkPage(page apiReply) error {
	if len(page.Keys) != 2 {
		return fmt.Errorf("a page of %d keys", len(page.Keys))
	}
	return v.checkValue(page.Keys[1].Key, page.Keys[1].Value)
}

func (v *visitor) rangePage() error {
	reply, err := v.request(&nats.Msg{
		Subject: fmt.Sprintf("$JS.API.CLEAT.RANGE.KV_%s.$KV.%[1]s.>", v.b.name),
		Data:    fmt.Appendf(nil, `{"after":%q,"values":true,"limit":2,"max_bytes":8000000}`, v.after()),
	})
	if err != nil {
		return err
	}
	return v.checkPage(reply)
}

func (v *visitor) watch() error {
	kv, err := v.js.KeyValue(v.ctx, v.b.name)
	if err != nil {
		return err
	}
	w, err := kv.WatchFiltered(v.ctx, []string{key(v.i), key(v.i + 1)})
	if err != nil {
		return err
	}
	defer w.Stop()
	for range 2 {
		e := <-w.Updates()
		if e == nil {
			return io.ErrUnexpectedEOF
		}
		if err := v.checkValue(e.Key(), e.Value()); err != nil {
			return err
		}
	}
	return nil
}

func (v *visitor) pull() error {
	name := nuid.Next()
	_, err := v.js.CreateConsumer(v.ctx, "KV_"+v.b.name, jetstream.ConsumerConfig{
		Name: name, FilterSubjects: []string{v.subject(v.i), v.subject(v.i + 1)}, AckWait: patience, MemoryStorage: true, Replicas: 1,
	})
	if err != nil {
		return err
	}
	return v.collect(2, func(m *nats.Msg) error { return v.checkValue(m.Subject, m.Data) },
		[2]string{"$JS.API.CONSUMER.MSG.NEXT.KV_" + v.b.name + "." + name, `{"batch":2}`})
}

func (v *visitor) put() error {
	_, err := v.request(&nats.Msg{Subject: "$KV.uploads." + key(v.i), Data: v.b.value(v.i)})
	return err
}

func (v *visitor) transact() error { return v.commit(2, v.b.value(v.i)) }

func (v *visitor) commit(writes int, value []byte) error {
	id := nuid.Next()
	for n := 1; ; n++ {
		m := &nats.Msg{Subject: fmt.Sprint("$KV.uploads.", key(v.i), ".", n), Data: value, Header: nats.Header{
			"Nats-Batch-Id": {id}, "Nats-Batch-Sequence": {strconv.Itoa(n)},
		}}
		if n == writes {
			m.Header.Set("Nats-Batch-Commit", "1")
			_, err := v.request(m)
			return err
		}
		if err := v.nc.PublishMsg(m); err != nil {
			return err
		}
	}
}

// fetch sends an HTTP request, and passes the body of a successful response to fn.
func (v *visitor) fetch(method, path string, body []byte, fn func(io.Reader) error) error {
	r, err := v.web.Do(must(http.NewRequestWithContext(v.ctx, method, v.url+path, bytes.NewReader(body))))
	if err != nil {
		return err
	}
	defer r.Body.Close()
	switch r.StatusCode {
	case http.StatusOK:
		return fn(r.Body)
	case http.StatusServiceUnavailable:
		return errRetry
	}
	text, _ := io.ReadAll(r.Body)
	return fmt.Errorf("%s: %s", r.Status, text)
}

func (v *visitor) httpGet() error {
	return v.fetch(http.MethodGet, "/v1/kv/"+v.b.name+"/"+key(v.i), nil, func(r io.Reader) error {
		value, err := io.ReadAll(r)
		if err != nil {
			return err
		}
		return v.checkValue(key(v.i), value)
	})
}

func (v *visitor) httpPage() error {
	return v.fetch(http.MethodGet, "/v1/kv/"+v.b.name+"?values&limit=2&after="+v.after(), nil, func(r io.Reader) error {
		var page apiReply
		if err := json.NewDecoder(r).Decode(&page); err != nil {
			return err
		}
		return v.checkPage(page)
	})
}

func (v *visitor) httpWatch() error {
	return v.fetch(http.MethodGet, "/v1/kv/"+v.b.name+"/"+key(v.i)+"?watch", nil, func(r io.Reader) error {
		for lines := bufio.NewReader(r); ; {
			line, err := lines.ReadBytes('\n')
			if err != nil {
				return err
			}
			var event struct{ Value []byte }
			if data, ok := bytes.CutPrefix(line, []byte("data: ")); ok && json.Unmarshal(data, &event) == nil {
				return v.checkValue(key(v.i), event.Value)
			}
		}
	})
}

func discard(r io.Reader) error {
	_, err := io.Copy(io.Discard, r)
	return err
}

func (v *visitor) httpPut() error {
	return v.fetch(http.MethodPut, "/v1/kv/uploads/"+key(v.i), v.b.value(v.i), discard)
}

func (v *visitor) httpTransact() error {
	step := func(n int) map[string]any {
		return map[string]any{"op": "put", "key": fmt.Sprint(key(v.i), ".", n), "encoding": "base64", "value": v.b.value(v.i)}
	}
	return v.fetch(http.MethodPost, "/v1/txn/uploads", must(json.Marshal(map[string]any{"steps": []any{step(1), step(2)}})), discard)
}
