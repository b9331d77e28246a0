package jetstream

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"reflect"
	"strings"
	"time"
)

// inputs generates the values of the API fuzzer. Most are valid, so that requests get past validation and reach the state
// machine; the others are at the edges of their types. Requests are built by reflection, so a new field is covered at once.
type inputs struct{ *rand.Rand }

func oneOf[T any](in inputs, all ...T) T { return all[in.IntN(len(all))] }

func (in inputs) oneIn(n int) bool { return in.IntN(n) == 0 }

func (in inputs) number() json.Number {
	if in.oneIn(2) {
		return oneOf[json.Number](in, "0", "1", "2", "3", "5", "10", "100", "1000", "-1")
	}
	return oneOf[json.Number](in, "-2", "255", "256", "65535", "65536", "2147483647", "2147483648", "4294967295", "4294967296", "4294967297",
		"1000000", "100000000", "1000000000", "4611686018427387904", "6917529027641081856", "9223372036854775806", "9223372036854775807",
		"-9223372036854775808", "9223372036854775808", "18446744073709551614", "18446744073709551615")
}

func (in inputs) time() string {
	return oneOf(in, "2020-01-01T00:00:00Z", time.Now().UTC().Format(time.RFC3339), "0001-01-01T00:00:00Z", "0000-01-01T00:00:00+10:00", "1677-09-21T00:12:43Z",
		"1970-01-01T00:00:00Z", "2262-04-11T23:47:16.854775807Z", "9999-12-31T23:59:59Z", "9999-12-31T23:59:59-10:00", "2030-01-01T00:00:00+24:00")
}

func (in inputs) nanos() int64 {
	return oneOf(in, 1, time.Now().UnixNano(), time.Now().UnixNano(), time.Now().UnixNano(), 0, -1, math.MinInt64, math.MaxInt64, math.MaxInt64-1, 6e18)
}

func (in inputs) text() string {
	return oneOf(in, "", "a", "x y", "\x00", "\x1b[2J", "a\r\nb", "é", "\xff\xfe", "*", ">", "a.b", "{{", "100%", strings.Repeat("n", 255), strings.Repeat("n", 70_000))
}

func (in inputs) streamName() string   { return oneOf(in, "A", "B", "KV_d", "KV_e") }
func (in inputs) consumerName() string { return oneOf(in, "c", "c", "d", "d", "e", "\xff", "\x1b") }

// subjectRoot returns the leading tokens of a stream's subjects.
func subjectRoot(stream string) string {
	if bucket, ok := strings.CutPrefix(stream, "KV_"); ok {
		return "$KV." + bucket
	}
	return stream
}

// key is a subject of the stream that a client could send.
func (in inputs) key(stream string) string {
	stream = subjectRoot(stream)
	if in.oneIn(8) {
		return stream + "." + oneOf(in, "*", ">", "a.*", "*.>", "-", "a-*", "-a--b-", "é\xff", strings.Repeat("k", 4000), strings.Repeat("k.", 1000)+"k")
	}
	return stream + "." + oneOf(in, "a", "b", "c", "a.b", "a-b")
}

func (in inputs) filter(stream string) string {
	stream = subjectRoot(stream)
	if in.oneIn(6) {
		return oneOf(in, in.text(), ".", stream+"..a", stream+".>.a", stream+".")
	}
	return oneOf(in, ">", stream+".>", stream+".*", stream+".*.*", "*.a", in.key(stream))
}

// transform returns a source and a destination that mostly fit each other.
func (in inputs) transform(stream, to string) map[string]any {
	stream, to = subjectRoot(stream), subjectRoot(to)
	if in.oneIn(4) {
		return map[string]any{"src": oneOf(in, stream+".>", ">", in.filter(stream)), "dest": oneOf(in, to+".>", to+".>", ">", in.text())}
	}
	n := string(in.number())
	token := oneOf(in, "$1", "$+1", "$01", "$"+n, "{{wildcard(1)}}", "{{ Wildcard( "+n+" ) }}", "{{partition("+n+",1)}}", "{{partition("+n+")}}", "{{random("+n+")}}",
		"{{split(1,-)}}", "{{split(1,"+in.text()+")}}", "{{"+oneOf(in, "splitfromleft", "splitfromright", "slicefromleft", "slicefromright", "left", "right")+"(1,"+n+")}}")
	return map[string]any{"src": stream + ".*", "dest": to + strings.Repeat("."+token, oneOf(in, 1, 1, 1, 2, 200))}
}

// header returns a header block. Its lines may repeat, be empty, or lack their frame.
func (in inputs) header(stream string) []byte {
	if in.oneIn(3) {
		return nil
	}
	var lines []string
	for range 1 + in.IntN(2) {
		n := string(in.number())
		lines = append(lines, oneOf(in,
			"Nats-Msg-Id: "+n, "Nats-Expected-Stream: "+stream, "Nats-Expected-Last-Sequence: "+n, "Nats-Expected-Last-Msg-Id: "+n,
			"Nats-Expected-Last-Subject-Sequence: "+n, "Nats-Expected-Last-Subject-Sequence: 0\r\nNats-Expected-Last-Subject-Sequence-Subject: "+in.filter(stream),
			"Nats-Rollup: "+oneOf(in, "sub", "sub", "all", "SUB", "", in.text()), "Nats-TTL:"+oneOf(in, "1", " 1s", n, n+"h", " never", "1\n"),
			"Nats-Incr: "+oneOf(in, "+1", n, strings.Repeat("9", 1000)), "Nats-Counter-Sources: "+oneOf(in, "null", `{"a":null}`, `{"a":{"b":"x"}}`),
			"KV-Operation: "+oneOf(in, "DEL", "PURGE"), "Nats-Marker-Reason: MaxAge", "Nats-Stream-Source: A 1 > > A.a", in.text()+": "+in.text(),
			"Nats-Schedule-Next: purge\r\nNats-Scheduler: "+in.key(stream), in.schedule(stream), in.schedule(stream),
			in.bucketHeader(), in.bucketHeader()))
	}
	first, end := "NATS/1.0\r\n", "\r\n\r\n"
	if in.oneIn(8) {
		first, end = oneOf(in, "", "\n", "NATS/1.0 503\r\n", "Nats-TTL:\n", first), oneOf(in, "", "\n", "\r\n", "\n\n", end)
	}
	return []byte(first + strings.Join(lines, "\r\n") + end)
}

func (in inputs) schedule(stream string) string {
	lines := "Nats-Schedule: " + oneOf(in, "@at 2020-01-01T00:00:00Z", "@at "+in.time(), "@every 1s", "@every "+string(in.number())+"s", "* * * * * *",
		"*/"+string(in.number())+" * * * * *", "0 0 0 29 2 *", "TZ=", in.text()) + "\r\nNats-Schedule-Target: " + oneOf(in, in.key(stream), in.key(stream), in.filter(stream))
	for _, more := range []string{"Source: " + in.key(stream), "TTL: " + string(in.number()), "Rollup: sub", "Time-Zone: " + oneOf(in, "UTC", "../x", in.text())} {
		if in.oneIn(5) {
			lines += "\r\nNats-Schedule-" + more
		}
	}
	return lines
}

func (in inputs) data() []byte {
	return []byte(oneOf(in, "", "", "v", `{"val":"1"}`, `{"val":"1e9"}`, strings.Repeat("v", 5000)))
}

// object returns the JSON of a struct in which about so many fields are set.
func (in inputs) object(t reflect.Type, stream string, fields int) map[string]any {
	o := make(map[string]any)
	all := reflect.VisibleFields(t)
	for range fields {
		f := oneOf(in, all...)
		if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" && name != "-" {
			o[name] = in.value(f.Type, name, stream)
		}
	}
	return o
}

func (in inputs) value(t reflect.Type, name, stream string) any {
	switch {
	case t.Kind() == reflect.Pointer:
		return in.value(t.Elem(), name, stream)
	case t == reflect.TypeFor[time.Time]():
		return in.time()
	case t.Kind() == reflect.Uint8 && t.Implements(reflect.TypeFor[json.Marshaler]()): // an enumeration
		v := reflect.New(t).Elem()
		v.SetUint(uint64(in.IntN(6)))
		if b, err := json.Marshal(v.Interface()); err == nil {
			return json.RawMessage(b)
		}
		return nil
	case name == "republish":
		return in.transform(stream, oneOf(in, "out", "out", in.streamName()))
	case strings.HasPrefix(name, "subject_transform") && t.Kind() == reflect.Struct:
		return in.transform(stream, oneOf(in, stream, "other"))
	case (name == "mirror" || name == "sources") && t.Kind() == reflect.Struct:
		origin := in.streamName()
		o := in.object(t, origin, in.IntN(3))
		o["name"] = origin
		return o
	}
	switch t.Kind() {
	case reflect.Bool:
		return true
	case reflect.String:
		if strings.Contains(name, "subj") || strings.Contains(name, "filter") || name == "multi_last" {
			return in.filter(stream)
		}
		if name == "after" && !in.oneIn(4) {
			return oneOf(in, "a", "b", "a.b")
		}
		return in.text()
	case reflect.Slice:
		list := make([]any, 1+in.IntN(2))
		for i := range list {
			if !in.oneIn(20) {
				list[i] = in.value(t.Elem(), name, stream)
			}
		}
		return list
	case reflect.Map:
		if in.oneIn(2) {
			return in.bucketMetadata()
		}
		return map[string]string{oneOf(in, "cleat.storage", "cleat.reads", "cleat.restoring", "cleat.resume", "cleat.delivers_to", in.text()): oneOf(in, "rocksdb", "stale", "strict", in.text())}
	case reflect.Struct:
		return in.object(t, stream, 1+in.IntN(3))
	}
	return in.number()
}
