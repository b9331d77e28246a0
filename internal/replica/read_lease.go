package replica

import (
	"encoding/binary"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// A read lease lets a voter answer linearizable reads without contacting another member; see
// docs/dev/adr/0034-read-leases.md.
//
// Invariant: while a lease lasts, no leader commits an entry that the holder does not have. Only committed entries are
// applied, so no client can see a write that is missing from the holder's log. The holder may therefore read its own
// state machine, unless an entry that it has not applied yet affects the read.
//
//	holder      requests the lease as a read index, and counts its duration from before the request   read_lease_holder.go
//	leader      withholds acknowledgements from Raft until every holder has sent its own              read_lease_grantor.go
//	new leader  withholds all acknowledgements until the leases of earlier terms have expired         read_lease_grantor.go
const (
	// leaseDuration is how long a holder uses a lease, by its own clock.
	leaseDuration = 500 * time.Millisecond

	// LeaseWait is how long the other members assume that a read lease is in use, by their own clocks. It exceeds
	// leaseDuration, so leases are safe as long as no member's clock runs more than 10 % faster than another's.
	LeaseWait = leaseDuration + leaseDuration/10

	leaseRenewTicks = 2
	leaseIdleTicks  = 20 // a lease without reads is given up, so that the group can quiesce
)

// ReadLeaseConfig provides what a member needs to take part in read leases. Either all members of a group have one, or none.
type ReadLeaseConfig struct {
	// Scope is nil for a log-only member.
	Scope ReadLeaseScope

	// Clock is monotonic and never negative. It must be safe for concurrent use.
	Clock func() time.Duration

	// CountsSuspend is true if Clock keeps running while the host is suspended. If it is false, the member honors other
	// members' leases but never holds one.
	CountsSuspend bool

	Stats *ReadLeaseStats
}

// ReadLeaseScope is implemented by a state machine to report which reads its commands affect. Only the goroutine that owns
// the replica calls it.
type ReadLeaseScope interface {
	// Revision returns 0 if read leases are disabled in the applied state. Otherwise it returns a number that changes
	// whenever Affects may start to return different results for the same command.
	Revision() uint64

	// Enables reports whether a command may enable read leases.
	Enables(command []byte) bool

	// Affects calls key for each key that a command may change. It returns true if the command may also change other
	// keys, or may change the value that Revision returns.
	Affects(command []byte, key func([]byte)) (all bool)
}

// ReadLeaseStats counts the read lease activity of a server's replicas.
type ReadLeaseStats struct {
	Held       atomic.Int64  // leases held now
	LocalReads atomic.Uint64 // reads answered under a lease
	Fallbacks  atomic.Uint64 // reads that needed a read index although their group has leases
	Timeouts   atomic.Uint64 // times that writes waited for a lease to expire
}

// readLeaseRequest is the context of a ReadIndex request that also asks for a read lease. Its encoding begins like that of
// an ordinary read context. The response echoes the context, so the requester keeps no state for requests in flight.
type readLeaseRequest struct {
	incarnation uint64
	epoch       uint64 // see readLeaseHolder.epoch
	term        uint64
	sent        time.Duration // by the holder's clock
	floor       uint64        // set by the leader that grants the lease: the end of its log, which the holder must apply first
}

const leaseContextBytes = readContextBytes + 16

func (q readLeaseRequest) encode() []byte {
	b := make([]byte, 0, leaseContextBytes)
	for _, v := range [...]uint64{q.incarnation, q.epoch, q.term, uint64(q.sent), q.floor} {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	return b
}

func decodeLeaseRequest(ctx []byte) (q readLeaseRequest, ok bool) {
	if len(ctx) != leaseContextBytes {
		return q, false
	}
	field := func(i int) uint64 { return binary.LittleEndian.Uint64(ctx[8*i:]) }
	return readLeaseRequest{field(0), field(1), field(2), time.Duration(field(3)), field(4)}, true
}

// readLeaseRequestOf returns the lease request that a message carries.
func readLeaseRequestOf(m *pb.Message) (q readLeaseRequest, ok bool) {
	if m.GetType() != pb.MsgReadIndex || len(m.GetEntries()) != 1 {
		return q, false
	}
	return decodeLeaseRequest(m.GetEntries()[0].GetData())
}

// message returns the read index request of a member.
func (q readLeaseRequest) message(from, to uint64) *pb.Message {
	return &pb.Message{Type: pb.MsgReadIndex.Enum(), From: &from, To: &to, Entries: []*pb.Entry{{Data: q.encode()}}}
}

// anyCommand reports whether f returns true for any command in a log entry. It also returns true for a malformed entry.
func (r *Replica) anyCommand(entry []byte, f func(command []byte) bool) bool {
	if len(entry) == 0 {
		return false
	}
	_, commands, err := openPack(r.commands[:0], entry)
	if err != nil {
		return true
	}
	r.commands = commands
	return slices.ContainsFunc(commands, f)
}
