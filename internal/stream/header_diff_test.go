package stream

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

var diffPieces = []string{
	HeaderLine, HeaderLine, "NATS/1.0 404 X\r\n", "\r\n", "\r\n", "\r\n", "\r\n\r\n", "\n", "\r", ":", ": ", ": ", " ", "\t", "x", "-",
	"DEL", "PURGE", "MaxAge", "all", api.HeaderWriter, "cleat-writer", api.HeaderLease, api.HeaderLeaseEnd, "nats-stream", HdrSubject,
	hdrMsgID, hdrExpectedStream, hdrExpectedSeq, hdrExpectedSubjSeq, hdrExpectedSubject, hdrExpectedMsgID, hdrRollup, hdrTTL, hdrIncr,
	hdrBatchID, hdrSchedule, hdrStreamSource, hdrMarkerReason, hdrKVOperation, HdrScheduleTarget, HdrScheduler,
	"\r\nKV-Operation: ", "\r\nNats-Marker-Reason:", "\r\nNats-TTL:", "\r\nCleat-Writer:",
}

func TestHeaderMatchesOld(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 200_000 {
		var b []byte
		for range random.IntN(14) {
			b = append(b, diffPieces[random.IntN(len(diffPieces))]...)
		}
		diffHeader(t, b)
		diffHeader(t, header.Canonical(b))
	}
}

func FuzzHeaderMatchesOld(f *testing.F) {
	for _, p := range diffPieces {
		f.Add([]byte(HeaderLine + p + ": v\r\n" + hdrTTL + ": 1\r\n\r\n"))
	}
	f.Fuzz(diffHeader)
}

// diffHeader compares each function of package header with the one that it replaces, including nil results and panics.
func diffHeader(t *testing.T, b []byte) {
	same := func(what string, was, is any) {
		if !reflect.DeepEqual(was, is) {
			t.Fatalf("%s(%q): was %q, is %q", what, b, was, is)
		}
	}
	try := func(f func([]byte, string, string) []byte, name string) (out any) {
		defer func() {
			if recover() != nil {
				out = "panic"
			}
		}()
		return f(b, name, "v")
	}
	for _, name := range []string{hdrTTL, api.HeaderWriter} {
		same("Get", HeaderValue(b, name), header.Get(b, name))
		same("Has", HasHeader(b, name), header.Has(b, name))
		same("HasLenient", hasHeader(b, name), header.HasLenient(b, name))
		same("Replace", try(setHeader, name), try(header.Replace, name))
		same("Set", WithHeader(b, name, "v"), header.Set(b, name, "v"))
		same("Remove", WithoutHeaders(b, name), header.Remove(b, name))
		same("RemoveFirst", WithoutHeader(b, name), header.RemoveFirst(b, name))
		same("AppendLenient", appendWithout([]byte(HeaderLine), b, name), header.AppendLenient([]byte(HeaderLine), b, name))
	}
	same("RemoveLenient", WithoutLeaseEnd(b), header.RemoveLenient(b, api.HeaderLeaseEnd))
	same("WithoutStatus", withoutStatus(b), header.WithoutStatus(b))
	same("AppendOpen", AppendWithin(nil, b), header.AppendOpen(nil, b))
	same("AppendOmitting", AppendStored(nil, "KV_b", b), header.AppendOmitting(nil, header.AppendOpen(nil, b), positionHeaders...))
	same("IsMarker", isMarker(b), header.IsMarker(b))
	same("Canonical", ParseHeader(b).Block, header.Canonical(b))

	var m marks
	var p header.Parsed
	m.scan(b)
	p.Parse(b)
	same("Parse", m, marks{
		p.MsgID, p.ExpectedStream, p.ExpectedSeq, p.ExpectedSubjectSeq, p.ExpectedSubject,
		p.ExpectedMsgID, p.Rollup, p.TTL, p.Incr, p.BatchID, p.Schedule, p.StreamSource,
	})
	same("Parse.Marker", isMarker(b), p.Marker != header.Value)
	if s := ParseHeader(b).Schedule; s != nil && *s != (ScheduleHeader{}) && bytes.Equal(b, header.Canonical(b)) {
		same("Parse.Schedules", true, p.Schedules)
	}
}
