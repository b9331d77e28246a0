package system

import (
	"strings"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/server"
)

// tracesMax is how many trace events may be queued for publishing. When the queue is full, the caller publishes its
// event itself.
const tracesMax = 4096

// trace is a completed trace that is waiting to be published.
type trace struct {
	account *broker.Account
	trace   *msgtrace.Trace
}

// Traced publishes the event of a completed trace. See broker.WatchTraces.
func (s *Service) Traced(a *broker.Account, t *msgtrace.Trace) {
	select {
	case s.traces <- trace{a, t}:
	default:
		s.tellTrace(trace{a, t})
	}
}

func (s *Service) tellTrace(t trace) {
	s.publish(t.account, t.trace.Dest(), encoding(t.trace.Accept()), &struct {
		Server server.ServerInfo `json:"server"`
		*msgtrace.Event
	}{s.opts.Describe(), t.trace.Event()})
}

// encoding returns the Content-Encoding header for a requester's Accept-Encoding value, or nil if that is empty.
func encoding(accept string) []byte {
	switch {
	case accept == "":
		return nil
	case strings.Contains(accept, "snappy"), strings.Contains(accept, "s2"):
		return compressedHeader
	case strings.Contains(accept, "gzip"):
		return gzipHeader
	}
	return plainHeader
}
