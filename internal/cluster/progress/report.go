package progress

import (
	"encoding/binary"
	"errors"
	"time"
)

// Report is what a server tells its peers about itself.
type Report struct {
	Fault     Fault
	Sidelined bool          // see Server
	Measured  bool          // an fsync has completed recently
	Sync      time.Duration // of a typical fsync
	Latest    time.Duration // of the last ones; Sync is out of date on a disk that was idle
	Pending   time.Duration // the age of the fsync in flight
	SpareCPU  time.Duration // per second, up to the process's limit; 0 if unknown
	Links     []Link        // to the members that it reaches
}

// Link is a working connection to a peer.
type Link struct {
	Server    uint64
	Delay     time.Duration // by how much the slower round trips exceed the fastest
	RoundTrip time.Duration // the fastest; 0 if unknown
}

func (r Report) link(server uint64) (Link, bool) {
	for _, l := range r.Links {
		if l.Server == server {
			return l, true
		}
	}
	return Link{}, false
}

// sound reports whether the server has no fault, and no stalled fsync that may become one.
func (r Report) sound() bool { return r.Fault == None && r.Pending <= stalledAfter }

const (
	flagSidelined = 1 << iota
	flagMeasured

	headBytes = 28
	linkBytes = 16
)

var le = binary.LittleEndian

// Append encodes the report. A later release may add fields at the end.
//
//	| fault 1 | flags 1 | sync 8 | latest 8 | pending 8 | links 2 | for each link: server 8, delay 8 |
//	| spare CPU 8 | for each link: round trip 8 |
func (r Report) Append(b []byte) []byte {
	var flags byte
	if r.Sidelined {
		flags |= flagSidelined
	}
	if r.Measured {
		flags |= flagMeasured
	}
	b = le.AppendUint64(append(b, byte(r.Fault), flags), uint64(r.Sync))
	b = le.AppendUint64(b, uint64(r.Latest))
	b = le.AppendUint16(le.AppendUint64(b, uint64(r.Pending)), uint16(len(r.Links)))
	for _, l := range r.Links {
		b = le.AppendUint64(le.AppendUint64(b, l.Server), uint64(l.Delay))
	}
	b = le.AppendUint64(b, uint64(r.SpareCPU))
	for _, l := range r.Links {
		b = le.AppendUint64(b, uint64(l.RoundTrip))
	}
	return b
}

// ErrMalformed is returned for a frame that is too short.
var ErrMalformed = errors.New("progress: malformed frame")

// DecodeReport is the reverse of Report.Append.
func DecodeReport(b []byte) (Report, error) {
	if len(b) < headBytes || len(b) < headBytes+8+(linkBytes+8)*int(le.Uint16(b[26:])) {
		return Report{}, ErrMalformed
	}
	r := Report{
		Fault: Fault(b[0]), Sidelined: b[1]&flagSidelined != 0, Measured: b[1]&flagMeasured != 0,
		Sync: time.Duration(le.Uint64(b[2:])), Latest: time.Duration(le.Uint64(b[10:])),
		Pending: time.Duration(le.Uint64(b[18:])), Links: make([]Link, le.Uint16(b[26:])),
	}
	rest := b[headBytes+len(r.Links)*linkBytes:]
	r.SpareCPU = time.Duration(le.Uint64(rest))
	for i := range r.Links {
		l := b[headBytes+i*linkBytes:]
		r.Links[i] = Link{Server: le.Uint64(l), Delay: time.Duration(le.Uint64(l[8:])), RoundTrip: time.Duration(le.Uint64(rest[8+8*i:]))}
	}
	return r, nil
}
