package system

import (
	"strings"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/broker/msgtrace"
	"github.com/cleatkv/cleat/internal/server"
)

// tracesMax is how many traces may wait to be sent. Beyond that the caller sends them itself.
const tracesMax = 4096

// trace is a complete one on its way to who has asked for it.
type trace struct {
	account *broker.Account
	trace   *msgtrace.Trace
}

// Traced tells of the way of a message. See broker.WatchTraces.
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

// encoding is the header of a body in an encoding that is accepted; nil if none is asked for.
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
