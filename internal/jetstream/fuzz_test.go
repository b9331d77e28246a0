package jetstream

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

var (
	fuzzFor  = flag.Duration("api-fuzz-time", 0, "run TestFuzzAPI for this long instead of its fixed seeds")
	fuzzSeed = flag.Uint64("api-fuzz-seed", 1, "first seed of TestFuzzAPI")
)

const (
	fuzzSeeds = 5
	fuzzSteps = 300
)

// TestFuzzAPI sends generated configurations, headers, transforms, filters and archives through the API into the state
// machine, then cuts the power and replays the log. No replica may stop, every request must be answered, no acknowledged
// sequence may be lost, and every stream must still be deletable. A seed fixes the requests, but not their timing.
func TestFuzzAPI(t *testing.T) {
	end, accepted := time.Now().Add(*fuzzFor), make(map[string]int)
	for seed := *fuzzSeed; !t.Failed() && (*fuzzFor == 0 && seed < *fuzzSeed+fuzzSeeds || time.Now().Before(end)); seed++ {
		if *fuzzFor > 0 && !testing.Verbose() {
			fmt.Println("seed", seed) // A panic outside the state machine ends the process.
		}
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { fuzzOnce(t, seed, accepted) })
	}
	t.Logf("accepted requests: %v", accepted)
	for _, kind := range []string{
		"STREAM.CREATE", "STREAM.UPDATE", "CONSUMER.CREATE", "STREAM.PURGE", "publish", "restore", "CLEAT.RANGE", "CLEAT.DELETE",
		"CLEAT.AT", "CLEAT.LEASE.GRANT", "CLEAT.LEASE.RENEW", "CLEAT.LEASE.REVOKE", "CLEAT.LEASE.LIST", "leased put",
	} {
		if accepted[kind] == 0 && !t.Failed() && *fuzzSeed == 1 {
			t.Errorf("no %s was accepted, so the fuzzer does not reach the state machine", kind)
		}
	}
}

type fuzzer struct {
	inputs
	*server
	log      *text
	accepted map[string]int
	acks     []string // subjects of deliveries
	history  []string
	client   *broker.Client      // sends most messages; the server sends the others
	leases   map[string][]string // ids by stream
}

var failureInLog = regexp.MustCompile(`(?m)^.*(level=ERROR|out of service|panicked).*$`)

func fuzzOnce(t *testing.T, seed uint64, accepted map[string]int) {
	disk := vfs.NewCrashableMem()
	f := &fuzzer{inputs: inputs{rand.New(rand.NewPCG(seed, 0))}, log: &text{}, accepted: accepted, leases: map[string][]string{}}
	f.server = startServerOn(t, disk, func(o *Options) {
		o.Logger = slog.New(slog.NewTextHandler(f.log, nil))
		o.Quota = func(string) (int64, int64) { return 16 << 20, 16 << 20 } // Streams may feed each other.
	})
	f.reconnect()
	defer func() {
		if line := failureInLog.FindString(f.log.String()); line != "" {
			t.Errorf("the log reports a failure: %.3000s", line)
		}
		if t.Failed() {
			t.Logf("replay with -run TestFuzzAPI -api-fuzz-seed %d; the last requests were:\n%s", seed, strings.Join(f.history[max(0, len(f.history)-8):], "\n"))
		}
	}()
	for step := range 2 * fuzzSteps {
		f.step()
		if step != fuzzSteps {
			continue
		}
		before := f.lastSequences()
		crashed := disk.CrashClone(vfs.CrashCloneCfg{})
		f.close()
		f.fs = crashed
		f.open()
		f.reconnect()
		after := f.lastSequences()
		for name, seq := range before {
			if now, ok := after[name]; !ok || now < seq {
				t.Errorf("stream %s ended at %d before the restart, and at %d after it", name, seq, now)
			}
		}
	}
	for _, name := range f.names() {
		if !f.ask("STREAM.DELETE", name, nil) {
			t.Errorf("stream %s cannot be deleted", name)
		}
	}
}

func (f *fuzzer) names() []string {
	var r api.StreamNamesResponse
	if err := json.Unmarshal([]byte(f.request(apiPrefix+"STREAM.NAMES", "", "").data), &r); err != nil {
		f.t.Fatal(err)
	}
	return r.Streams
}

func (f *fuzzer) lastSequences() map[string]uint64 {
	all := make(map[string]uint64)
	for _, name := range f.names() {
		if i := f.info(name); i.Config.Storage == api.FileStorage {
			all[name] = i.State.LastSeq
		}
	}
	return all
}

// send publishes a message. With answered set it waits for the reply and reports whether that is no refusal.
func (f *fuzzer) send(subj, replySuffix string, header, data []byte, answered bool) (reply string, ok bool) {
	f.n++
	inbox := "_INBOX." + strconv.Itoa(f.n) + replySuffix
	f.history = append(f.history, fmt.Sprintf("%.200q %.400q %.800q", subj, header, data))
	if !f.account.Interest(subj, "") {
		return "", false
	}
	var out broker.Batch
	if f.oneIn(8) {
		f.account.Publish(&out, subj, inbox, header, data)
	} else {
		f.client.Publish(&out, nil, []byte(subj), []byte(inbox), header, data)
	}
	out.Flush()
	patience := 5 * time.Millisecond // for a stream without acknowledgements, or a pull that finds nothing
	if answered {
		patience = 20 * time.Second
	}
	for timeout := time.After(patience); ; {
		select {
		case m := <-f.inbox:
			if strings.HasPrefix(m.reply, "$JS.ACK.") {
				f.acks = append(f.acks, m.reply)
			}
			if m.subject == inbox || m.reply != "" && !answered {
				return m.data, !strings.Contains(m.data, `"error":{`)
			}
		case <-timeout:
			if answered {
				f.t.Fatalf("no reply to %q", subj)
			}
			return "", false
		}
	}
}

// ask makes an API request, which must be answered.
func (f *fuzzer) ask(kind, about string, body any) bool {
	var data []byte
	if body != nil {
		data, _ = json.Marshal(body)
	}
	_, ok := f.send(apiPrefix+kind+"."+about, "", nil, data, true)
	f.note(kind, ok)
	return ok
}

func (f *fuzzer) note(kind string, ok bool) {
	if ok {
		f.accepted[kind]++
	}
}

func fuzzed[T any](f *fuzzer, stream string) map[string]any {
	return f.object(reflect.TypeFor[T](), stream, f.IntN(4))
}

func (f *fuzzer) step() {
	name := f.streamName()
	consumer := name + "." + f.consumerName()
	existing := f.cluster.Stream("$G", name)
	switch n := f.IntN(40); {
	case existing != nil && kv.IsBucket(name) && f.oneIn(2):
		f.bucketStep(name, existing.Config())
	case existing == nil && n < 28:
		f.ask("STREAM.CREATE", name, f.streamConfig(name))
	case existing == nil:
		f.restoreArchive(name)
	case n < 14:
		_, ok := f.send(f.key(name), "", f.header(name), f.data(), !existing.Config().NoAck)
		f.note("publish", ok)
	case n < 16:
		f.batch(name)
	case n < 19:
		f.update(existing.Config(), fuzzed[api.StreamConfig](f, name))
	case n < 23:
		f.ask("CONSUMER.CREATE", consumer, map[string]any{"stream_name": name, "config": f.consumerConfig(name, consumer[len(name)+1:])})
	case n < 26:
		pull := fuzzed[api.NextRequest](f, name)
		pull["no_wait"] = !f.oneIn(4)
		body, _ := json.Marshal(pull)
		f.send(apiPrefix+"CONSUMER.MSG.NEXT."+consumer, "", nil, body, false)
	case n < 28 && len(f.acks) > 0:
		tokens := strings.Split(oneOf(f.inputs, f.acks...), ".")
		if f.oneIn(3) {
			tokens[len(tokens)-1-f.IntN(5)] = string(f.number())
		}
		f.account.Publish(nil, strings.Join(tokens, "."), "", nil, []byte(oneOf(f.inputs, "", "+ACK", "-NAK", "+WPI", "+TERM "+f.text(), `-NAK {"delay":`+string(f.number())+"}")))
	case n < 31:
		body, _ := json.Marshal(fuzzed[api.MsgGetRequest](f, name))
		f.send(apiPrefix+oneOf(f.inputs, "DIRECT.GET.", "STREAM.MSG.GET.")+name, "", nil, body, false)
	case n < 33:
		f.ask("STREAM.PURGE", name, fuzzed[api.StreamPurgeRequest](f, name))
	case n < 34:
		f.ask("STREAM.MSG.DELETE", name, fuzzed[api.MsgDeleteRequest](f, name))
	case n < 35:
		f.ask("STREAM.INFO", name, fuzzed[api.StreamInfoRequest](f, name))
	case n < 36:
		f.ask("CONSUMER.PAUSE", consumer, fuzzed[api.ConsumerPauseRequest](f, name))
	case n < 37:
		f.ask("CONSUMER.RESET", consumer, fuzzed[api.ConsumerResetRequest](f, name))
	case n < 38:
		f.ask("CONSUMER.LIST", name, fuzzed[api.StreamListRequest](f, name))
	case n < 39:
		f.ask(oneOf(f.inputs, "CONSUMER.DELETE", "CONSUMER.INFO"), consumer, nil)
	default:
		f.ask("STREAM.DELETE", name, nil)
	}
}

// update changes some fields of a stream's configuration.
func (f *fuzzer) update(old *api.StreamConfig, fields map[string]any) {
	var cfg map[string]any
	b, _ := json.Marshal(old)
	d := json.NewDecoder(bytes.NewReader(b))
	d.UseNumber()
	_ = d.Decode(&cfg)
	maps.Copy(cfg, fields)
	f.ask("STREAM.UPDATE", old.Name, cfg)
}

func (f *fuzzer) streamConfig(name string) map[string]any {
	cfg := map[string]any{"subjects": []string{subjectRoot(name) + ".>"}, "allow_direct": true}
	maps.Copy(cfg, oneOf(f.inputs,
		map[string]any{"allow_msg_schedules": true, "allow_msg_ttl": true, "allow_atomic": true, "allow_batched": true},
		map[string]any{"allow_rollup_hdrs": true, "max_msgs_per_subject": 1, "subject_delete_marker_ttl": time.Second, "allow_atomic": true},
		map[string]any{"allow_msg_counter": true, "allow_atomic": true},
		map[string]any{"retention": oneOf(f.inputs, "interest", "workqueue"), "allow_rollup_hdrs": true},
		map[string]any{"subjects": nil, "mirror": f.value(reflect.TypeFor[api.StreamSource](), "mirror", name), "allow_msg_ttl": true},
		map[string]any{"sources": f.value(reflect.TypeFor[[]api.StreamSource](), "sources", name), "allow_msg_counter": f.oneIn(3)},
	))
	for _, field := range []string{"republish", "subject_transform"} {
		if f.oneIn(4) {
			cfg[field] = f.value(reflect.TypeFor[api.SubjectTransform](), field, name)
		}
	}
	if f.oneIn(3) {
		maps.Copy(cfg, oneOf(f.inputs, map[string]any{"storage": "memory"}, map[string]any{"metadata": map[string]string{"cleat.storage": "rocksdb"}}))
	}
	if kv.IsBucket(name) && !f.oneIn(4) {
		maps.Copy(cfg, map[string]any{"metadata": f.bucketMetadata(), "max_msgs_per_subject": 1 + f.IntN(3), "allow_rollup_hdrs": true})
	}
	maps.Copy(cfg, fuzzed[api.StreamConfig](f, name))
	cfg["name"] = name
	return cfg
}

func (f *fuzzer) consumerConfig(stream, name string) map[string]any {
	cfg := oneOf(f.inputs,
		map[string]any{"durable_name": name, "ack_policy": "explicit"},
		map[string]any{"durable_name": name, "ack_policy": "all", "deliver_subject": "_INBOX.push"},
		map[string]any{"ack_policy": "none", "deliver_subject": "_INBOX.push", "deliver_policy": "last_per_subject", "filter_subject": f.filter(stream)},
		map[string]any{"ack_policy": "explicit", "deliver_policy": "by_start_sequence", "opt_start_seq": f.number()},
		map[string]any{"durable_name": name, "ack_policy": "explicit", "deliver_policy": "by_start_time", "opt_start_time": f.time()},
	)
	maps.Copy(cfg, fuzzed[api.ConsumerConfig](f, stream))
	return cfg
}

// batch sends an atomic or a fast batch.
func (f *fuzzer) batch(name string) {
	id, members, fast := strconv.Itoa(f.n), 1+f.IntN(3), f.oneIn(2)
	for i := 1; i <= members; i++ {
		number, header, suffix := strconv.Itoa(i), f.header(name), ""
		if f.oneIn(10) {
			number = string(f.number())
		}
		if fast {
			op := min(i-1, 1)
			if i == members {
				op = 2 + f.IntN(3)
			}
			suffix = fmt.Sprintf(".%s.%s.%s.%s.%d.$FI", id, f.number(), oneOf(f.inputs, "ok", "fail"), number, op)
		} else {
			lines := "NATS/1.0\r\nNats-Batch-Id: " + id + "\r\nNats-Batch-Sequence: " + number + "\r\n"
			if i == members {
				lines += "Nats-Batch-Commit: " + oneOf(f.inputs, "1", "1", "eob") + "\r\n"
			}
			header = append([]byte(lines), bytes.TrimPrefix(header, []byte("NATS/1.0\r\n"))...)
		}
		f.send(f.key(name), suffix, header, f.data(), false)
	}
}

// restoreArchive restores an archive that is well framed, but whose numbers and names may be anything.
func (f *fuzzer) restoreArchive(name string) {
	number := func() uint64 {
		n, _ := strconv.ParseUint(string(f.number()), 10, 64)
		return n
	}
	var archive bytes.Buffer
	w, err := backup.NewWriter(&archive, &api.StreamState{}, 1)
	if err != nil {
		f.t.Fatal(err)
	}
	for range f.IntN(3) {
		c := new(backup.Consumer)
		b, _ := json.Marshal(f.consumerConfig(name, f.consumerName()))
		_ = json.Unmarshal(b, &c.Config)
		seq := number()
		c.State = backup.ConsumerState{
			AckFloor: api.SequenceInfo{Stream: oneOf(f.inputs, 0, number())}, Delivered: api.SequenceInfo{Stream: oneOf(f.inputs, seq, number()), Consumer: number()},
			Pending: map[uint64]backup.Pending{seq: {Sequence: number(), Timestamp: f.nanos()}}, Redelivered: map[uint64]uint64{seq: number()},
		}
		_ = w.Consumer(c, 1) // It fails for a time that JSON cannot hold, and writes nothing then.
	}
	var seq uint64
	for range f.IntN(5) {
		m := &storage.Message{Seq: seq + 1, Time: f.nanos(), Subject: f.key(name), Header: f.header(name), Data: f.data()}
		if f.oneIn(8) {
			m.Seq += number()
		}
		if f.oneIn(12) {
			m.Subject = f.text()
		}
		seq = m.Seq
		if w.Message(m) != nil {
			f.t.Fatal("cannot write the archive")
		}
	}
	if err := w.Close(); err != nil {
		f.t.Fatal(err)
	}
	body, _ := json.Marshal(map[string]any{"config": f.streamConfig(name), "state": map[string]any{"last_seq": oneOf(f.inputs, seq, seq, number())}})
	reply, ok := f.send(apiPrefix+"STREAM.RESTORE."+name, "", nil, body, true)
	var begun api.StreamRestoreResponse
	if !ok || json.Unmarshal([]byte(reply), &begun) != nil {
		return
	}
	if _, ok = f.send(begun.DeliverSubject, "", nil, archive.Bytes(), true); ok {
		_, ok = f.send(begun.DeliverSubject, "", nil, nil, true)
	}
	f.note("restore", ok)
}
