// Package meta is the deterministic machine of the meta group: which streams exist, what they are
// configured to be, which Raft group carries each, and on which servers its replicas are.
//
// It promises that names and subjects are unique in an account, that ids of groups and replicas
// are issued once and never again, and that nothing disappears without a committed command. What
// is inside a stream is not its business; it tells its owner what changed, and the owner
// (package cluster) makes this server match.
package meta

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
)

// MetaGroup is the id of the meta group itself.
const MetaGroup = 1

// firstIssued is where issuing begins: below are the meta group and its first members.
const firstIssued = 100

// Auxiliary records of the engine.
const (
	auxStream = "stream/" // + account + "\x00" + name: JSON of Stream
	auxNext   = "next"    // the last id issued, 8 bytes little endian
)

// Stream is one stream as the meta group knows it. It is never modified: a change makes a new one.
type Stream struct {
	Account  string           `json:"account"`
	Group    uint64           `json:"group"`
	Revision uint64           `json:"revision"` // of Config, from 1
	Created  int64            `json:"created"`  // Unix nanoseconds
	Config   api.StreamConfig `json:"config"`
	Replicas []Replica        `json:"replicas"`

	Genesis []uint64 `json:"genesis"`        // raft ids of the first members
	Epoch   uint64   `json:"epoch"`          // of the last plan
	Lost    []uint64 `json:"lost,omitempty"` // raft ids of replicas that have lost what they held
	Plan    *Plan    `json:"plan,omitempty"` // a change of replicas that is on its way

	// Reformed is the epoch in which the group was reduced to one replica, see Reform; 0 for never.
	Reformed uint64 `json:"reformed,omitempty"`

	// Editor is the UpdateStream.Editor of this revision.
	Editor string `json:"editor,omitempty"`

	// Copiers has the users who set up the stream's origins, by api.StreamSource.Key. It is not part of Config, so that no
	// client can change it.
	Copiers map[string]api.Copier `json:"copiers,omitempty"`

	// Opened is set once the only replica has had a durable log; see SoleExisted.
	Opened bool `json:"opened,omitempty"`

	// GivenUp is set when the cluster was recovered without any replica that has the data. What is left is
	// the configuration, until somebody deletes the stream.
	GivenUp bool `json:"given_up,omitempty"`
}

// Replica is one member of a stream's group.
type Replica struct {
	ID     uint64 `json:"id"` // raft id
	Server uint64 `json:"server"`
}

// Key names a stream.
type Key struct{ Account, Name string }

func (k Key) compare(o Key) int {
	return cmp.Or(strings.Compare(k.Account, o.Account), strings.Compare(k.Name, o.Name))
}

// Machine is the state of the meta group. Its owner applies; any goroutine may read.
type Machine struct {
	engine storage.Engine

	mu struct {
		sync.RWMutex
		streams map[Key]*Stream
		index   index // of streams
		servers serverTable
		former  map[uint64]Former // by cluster id
		changed []Key             // since the last TakeChanges, in log order
		left    []*Stream         // see TakeLeft
	}
	servers atomic.Pointer[serverView]
	streams streamView

	next  uint64 // the last id issued
	stamp int64  // the leader's time when it proposed the command that is being executed

	freeze bool // the state behind the log entry that is being executed is to be held on to
	frozen storage.Held
}

// New opens the machine on what the engine holds. If the engine is new and genesis has a position,
// that is recorded with the first servers; a member that joins later has no genesis and waits for
// a snapshot.
func New(engine storage.Engine, genesis replica.Entry, first []Server) (*Machine, error) {
	m := &Machine{engine: engine}
	m.servers.Store(new(serverView))
	m.mu.index = newIndex()
	if engine.Applied().Index == 0 {
		if genesis.Index == 0 {
			m.mu.streams, m.mu.servers, m.mu.former = make(map[Key]*Stream), make(map[uint64]*Server), make(map[uint64]Former)
			return m, nil
		}
		m.mu.servers = make(map[uint64]*Server)
		tx := engine.Begin()
		tx.SetAux(auxNext, binary.LittleEndian.AppendUint64(nil, firstIssued))
		for i := range first {
			m.mu.servers.put(tx, &first[i])
		}
		if err := tx.Commit(storage.Applied(genesis)); err != nil {
			return nil, fmt.Errorf("meta: store the group's initial state: %w", err)
		}
	}
	return m, m.load()
}

// load fills the maps from the engine's records.
func (m *Machine) load() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.streams, m.mu.index = make(map[Key]*Stream), newIndex()
	m.mu.servers = make(map[uint64]*Server)
	defer func() { m.streams.publish(m.mu.streams, append(m.streams.keys(), m.mu.changed...), m.next) }()
	defer m.mu.servers.publish(&m.servers)
	b, ok := m.engine.Aux(auxNext)
	if !ok || len(b) != 8 {
		return fmt.Errorf("meta: the stored counter for group and replica ids is missing or malformed")
	}
	m.next = binary.LittleEndian.Uint64(b)
	var err error
	m.engine.AuxRange(auxStream, func(key string, value []byte) bool {
		s := &Stream{}
		if err = json.Unmarshal(value, s); err != nil {
			err = fmt.Errorf("meta: record %q: %w", key, err)
			return false
		}
		k := Key{s.Account, s.Config.Name}
		m.mu.index.replace(nil, s)
		m.mu.streams[k] = s
		m.mu.changed = append(m.mu.changed, k)
		return true
	})
	if err != nil {
		return err
	}
	m.engine.AuxRange(auxServer, func(key string, value []byte) bool {
		s := &Server{}
		if err = json.Unmarshal(value, s); err != nil {
			err = fmt.Errorf("meta: record %q: %w", key, err)
			return false
		}
		m.mu.servers[s.ID] = s
		return true
	})
	if err != nil {
		return err
	}
	return m.loadFormer()
}

// Streams returns the streams of an account sorted by name; with account "" those of all, sorted
// by account and name.
func (m *Machine) Streams(account string) []*Stream {
	m.mu.RLock()
	defer m.mu.RUnlock()
	accounts := []string{account}
	if account == "" {
		accounts = slices.Sorted(maps.Keys(m.mu.index.accounts))
	}
	all := []*Stream{}
	for _, name := range accounts {
		if a := m.mu.index.accounts[name]; a != nil {
			all = append(all, a.streams...)
		}
	}
	return all
}

// TakeChanges returns the keys whose stream came, changed or went since the last call, in order,
// each once. After New these are all streams.
func (m *Machine) TakeChanges() []Key {
	m.mu.Lock()
	defer m.mu.Unlock()
	keys := m.mu.changed
	m.mu.changed = nil
	seen := make(map[Key]bool, len(keys))
	return slices.DeleteFunc(keys, func(k Key) bool {
		dup := seen[k]
		seen[k] = true
		return dup
	})
}

// TakeLeft returns the streams as they were before replicas of theirs were removed, or all of them, since the last call. Servers that had these have
// to let go of what they hold, also if they never came to open it.
func (m *Machine) TakeLeft() []*Stream {
	m.mu.Lock()
	defer m.mu.Unlock()
	left := m.mu.left
	m.mu.left = nil
	return left
}

// HasChanges reports whether TakeChanges or TakeLeft would return something.
func (m *Machine) HasChanges() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return len(m.mu.changed)+len(m.mu.left) > 0
}

// replace notes what becomes of a stream; now is nil if it is deleted. The caller holds the lock.
func (m *Machine) replace(old, now *Stream) {
	stays := func(r Replica) bool { return now != nil && now.Group == old.Group && slices.Contains(now.Members(), r) }
	if old != nil && slices.ContainsFunc(old.Members(), func(r Replica) bool { return !stays(r) }) {
		m.mu.left = append(m.mu.left, old)
	}
}

// Apply executes the commands of one log entry. See replica.Machine.
func (m *Machine) Apply(at replica.Entry, stamp int64, commands [][]byte) ([]any, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	earlier := len(m.mu.changed)
	defer func() { m.streams.publish(m.mu.streams, m.mu.changed[earlier:], m.next) }()
	defer m.mu.servers.publish(&m.servers)
	tx := m.engine.Begin()
	m.freeze, m.stamp = false, stamp
	results := make([]any, len(commands))
	for i, c := range commands {
		r, err := m.execute(tx, c)
		if err != nil {
			tx.Discard()
			return nil, err
		}
		results[i] = r
	}
	if err := tx.Commit(storage.Applied(at)); err != nil {
		return nil, err
	}
	if m.freeze {
		m.TakeFrozen().Release()
		m.frozen = storage.Held{Frozen: m.engine.Freeze(), Stamp: stamp}
	}
	return results, nil
}

// time is the time of a record that is made now: the leader's, or a moment after the latest record that there is, for
// leaders' clocks differ. It follows from the command and the records alone. A time that the machine merely remembered would
// be another one on a member that was started again or got its state from others. The caller holds the lock.
func (m *Machine) time() int64 {
	t := m.stamp
	if s := m.mu.index.newestOf(m.mu.streams); s != nil {
		t = max(t, s.Created+1)
	}
	for _, s := range m.mu.servers { // order: the latest
		t = max(t, s.Joined+1)
	}
	return t
}

// TakeFrozen gives the state that a Compare command had it hold on to last, once, for the caller to release; its
// Frozen is nil if there is none. Owner only.
func (m *Machine) TakeFrozen() storage.Held {
	f := m.frozen
	m.frozen = storage.Held{}
	return f
}

// execute runs one command. An error is damage; a refusal is a result.
func (m *Machine) execute(tx storage.Tx, command []byte) (*Result, error) {
	if len(command) == 0 {
		return nil, fmt.Errorf("meta: empty command")
	}
	body := command[1:]
	switch kind := Kind(command[0]); kind {
	case KindCreateStream:
		return decodeAnd(body, func(c *CreateStream) *Result { return m.create(tx, c) })
	case KindUpdateStream:
		return decodeAnd(body, func(c *UpdateStream) *Result { return m.update(tx, c) })
	case KindDeleteStream:
		return decodeAnd(body, func(c *DeleteStream) *Result { return m.remove(tx, c) })
	case KindJoinServer:
		return decodeAnd(body, func(c *JoinServer) *Result { return m.join(tx, c) })
	case KindRemoveServer:
		return decodeAnd(body, func(c *RemoveServer) *Result { return m.retire(tx, c.ID, c.Guard, false) })
	case KindChangeReplicas:
		return decodeAnd(body, func(c *ChangeReplicas) *Result { return m.changeReplicas(tx, c) })
	case KindPlanDone:
		return decodeAnd(body, func(c *PlanDone) *Result { return m.planDone(tx, c) })
	case KindCancelPlan:
		return decodeAnd(body, func(c *CancelPlan) *Result { return m.cancelPlan(tx, c) })
	case KindReplicaLost:
		return decodeAnd(body, func(c *ReplicaLost) *Result { return m.replicaLost(tx, c) })
	case KindMemoryLost:
		return decodeAnd(body, func(c *ReplicaLost) *Result { return m.memoryLost(tx, c) })
	case KindRefound:
		return decodeAnd(body, func(c *Refound) *Result { return m.refoundStranded(tx, c) })
	case KindReturn:
		return decodeAnd(body, func(c *Return) *Result { return m.settleReturn(tx, c) })
	case KindOpened:
		return decodeAnd(body, func(c *Opened) *Result { return m.opened(tx, c) })
	case KindCompare:
		m.freeze = true
		return &Result{}, nil
	case KindReform:
		return decodeAnd(body, func(c *Reform) *Result { return m.reform(tx, c) })
	case KindRecover:
		return decodeAnd(body, func(c *Recover) *Result { return m.recover(tx, c) })
	default:
		return nil, fmt.Errorf("meta: command kind %d is unknown; was the log written by a newer version?", kind)
	}
}

func decodeAnd[C any](body []byte, f func(*C) *Result) (*Result, error) {
	c := new(C)
	if err := json.Unmarshal(body, c); err != nil {
		return nil, fmt.Errorf("meta: malformed command: %w", err)
	}
	return f(c), nil
}

// put stores a stream; the caller holds the lock.
func (m *Machine) put(tx storage.Tx, s *Stream) {
	k := Key{s.Account, s.Config.Name}
	m.recordEarlier(m.mu.streams[k], s)
	b, err := json.Marshal(s)
	if err != nil {
		panic(fmt.Sprintf("meta: encode stream: %v", err)) // Our own type, always encodable.
	}
	tx.SetAux(auxKey(k), b)
	m.replace(m.mu.streams[k], s)
	m.mu.index.replace(m.mu.streams[k], s)
	m.mu.streams[k] = s
	m.mu.changed = append(m.mu.changed, k)
}

func auxKey(k Key) string { return auxStream + k.Account + "\x00" + k.Name }

// issue gives an id that was never given before.
func (m *Machine) issue(tx storage.Tx) uint64 {
	m.next++
	tx.SetAux(auxNext, binary.LittleEndian.AppendUint64(nil, m.next))
	return m.next
}

// ApplyConf records a membership change of the meta group, or an empty entry.
func (m *Machine) ApplyConf(at replica.Entry) error {
	return m.engine.Begin().Commit(storage.Applied(at))
}

// Applied, Durable, WriteSnapshot and Checkpoint are the engine's.
func (m *Machine) Applied() replica.Entry { return replica.Entry(m.engine.Applied()) }

// Durable is how far a crash would leave the machine at least.
func (m *Machine) Durable() replica.Entry { return replica.Entry(m.engine.Durable()) }

// WriteSnapshot writes the whole state.
func (m *Machine) WriteSnapshot(w io.Writer) (replica.Entry, error) {
	at, err := m.engine.WriteSnapshot(w)
	return replica.Entry(at), err
}

// StageSnapshot stores a snapshot beside the current state. Any goroutine may call it.
func (m *Machine) StageSnapshot(r io.Reader) (storage.Staged, error) {
	return m.engine.StageSnapshot(r)
}

// InstallStaged replaces the whole state with a result of StageSnapshot.
func (m *Machine) InstallStaged(staged storage.Staged) error {
	if err := staged.Install(nil); err != nil {
		return err
	}
	gone := m.Streams("")
	if err := m.load(); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, s := range gone {
		k := Key{s.Account, s.Config.Name}
		m.replace(s, m.mu.streams[k])
		m.mu.changed = append(m.mu.changed, k)
	}
	return nil
}

// Checkpoint makes what is applied durable.
func (m *Machine) Checkpoint() error { return m.engine.Checkpoint() }
