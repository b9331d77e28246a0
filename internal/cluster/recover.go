package cluster

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/disk"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
)

// A cluster that has lost the majority of its servers for good can go on from the directory of one that is
// left: offline, that one becomes a cluster of its own, with all that it has. The new cluster has another id,
// which every greeting between servers carries: whatever is left of the old one can never speak to it.
//
// The steps, each durable before the next one:
//
//	the mark: no server starts on the directory until all is done
//	-> every group's machine executes its whole log, and has this server as the only member; meta's is the last
//	-> another log, of the new cluster, in which each group begins where its machine is
//	-> the logs change places -> the identity names the new cluster -> the mark goes
//
// Until the logs change places all of it can be done again from the beginning; afterwards only the rest is left.

// Recovery is what a server can go on with alone.
type Recovery struct {
	Server  string            `json:"server"`
	Cluster string            `json:"cluster"` // id of the new cluster, "" if nothing was changed
	Former  string            `json:"former"`  // of the old one
	Removed []string          `json:"removed"` // names of the servers that are given up
	Streams []RecoveredStream `json:"streams"`

	// WasRemoved is set if the server had been removed from the old cluster. It lacks all writes since then.
	WasRemoved bool `json:"was_removed,omitempty"`
}

// RecoveredStream is what there is of one stream.
type RecoveredStream struct {
	Account  string `json:"account"`
	Stream   string `json:"stream"`
	Outcome  string `json:"outcome"` // one of the constants below
	Messages uint64 `json:"messages"`
	LastSeq  uint64 `json:"last_sequence"`
	Why      string `json:"why"` // of what is lost

	LastWrite time.Time `json:"last_write,omitzero"`
}

// What becomes of a stream.
const (
	OutcomeKept  = "kept"
	OutcomeEmpty = "empty" // kept in memory: it begins empty
	OutcomeLost  = "lost"
)

// recovery is the state of a recovery.
type recovery struct {
	c    *Cluster
	mark struct {
		Cluster uint64 `json:"cluster"` // id of the new cluster
	}
	machine *meta.Machine
	kept    []*Stream
	updates []wal.Update // with which the groups begin in the new log
	report  *Recovery
}

// Recover turns the stopped server of a directory into a cluster of its own. Unless accept is set, it replays the logs
// on an overlay, so that it reports the same result and changes no file.
func Recover(o Options, accept bool) (report *Recovery, err error) {
	if !accept {
		o.FS = disk.Overlay(o.FS)
	}
	c := New(o)
	r := &recovery{c: c, report: &Recovery{Removed: []string{}, Streams: []RecoveredStream{}}}
	defer func() {
		if err = errors.Join(err, c.Close()); err != nil {
			report = nil
		}
	}()
	if err = r.open(); err != nil {
		return nil, err
	}
	if r.switching() {
		if !accept {
			return nil, fmt.Errorf("%s: %w", o.Dir, host.ErrRecovering)
		}
		if err = c.Records.Load(); err != nil {
			return nil, err
		}
		return r.report, r.finish()
	}
	if err = r.openState(); err != nil {
		return nil, err
	}
	if err = r.check(!accept); err != nil || !accept {
		return r.report, err
	}
	return r.report, r.do()
}

// open locks the directory and reads whose it is.
func (r *recovery) open() (err error) {
	c, o := r.c, r.c.opts
	if _, _, err = host.ReadIdentity(o.FS, o.Dir); errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s is not a server data directory: %w", o.Dir, err)
	}
	if c.lock, err = o.FS.Lock(filepath.Join(o.Dir, "lock")); err != nil {
		return fmt.Errorf("%s is in use: stop the server first (%w)", o.Dir, err)
	}
	id, _, err := host.ReadIdentity(o.FS, o.Dir)
	if err != nil {
		return fmt.Errorf("%w; restore the file from a backup of this directory", err)
	}
	if c.SetIdentity(id); id.Blank() {
		return fmt.Errorf("the data directory %s belongs to no cluster: there is nothing to recover", o.Dir)
	}
	r.report.Former = fmt.Sprintf("%016x", c.Identity().Cluster)
	text, err := host.ReadFile(o.FS, filepath.Join(o.Dir, host.RecoveryMark))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		err = json.Unmarshal(text, &r.mark)
	}
	return err
}

// openState opens the log, the stores and the meta group's engine.
func (r *recovery) openState() (err error) {
	c := r.c
	if err = c.joiner.ReadAccepted(); err != nil {
		return err
	}
	if err = c.openFiles(c.Identity()); err != nil {
		return err
	}
	if c.metaEngine, err = c.stores.byKind[storeMeta].Open("meta", storage.Options{}); err != nil {
		return fmt.Errorf("open the meta group: %w", err)
	}
	return nil
}

// switching reports whether an earlier recovery came as far as to exchange the logs.
func (r *recovery) switching() bool {
	_, err := r.c.opts.FS.Stat(filepath.Join(r.c.opts.Dir, host.WALOld))
	return r.mark.Cluster != 0 && (err == nil || r.c.Identity().Cluster == r.mark.Cluster)
}

// check verifies that the server can continue alone. If streams is set, it also reports what would be kept.
func (r *recovery) check(streams bool) error {
	var refusal error // kept apart, because withMeta would report it as a failure of the meta group
	err := r.withMeta(func(replica.Entry) error {
		if refusal = r.checkServers(); refusal == nil && streams {
			r.look()
			refusal = r.forceStreams()
		}
		return refusal
	})
	return cmp.Or(refusal, err)
}

// withMeta applies the meta group's log to an in-memory copy of its state, and calls f with r.machine set to the result.
func (r *recovery) withMeta(f func(replica.Entry) error) error {
	c := r.c
	e, err := c.stores.byKind[storeMemory].Open("meta", storage.Options{})
	if err != nil {
		return err
	}
	if c.metaEngine.Applied().Index > 0 {
		var state bytes.Buffer
		if _, err = c.metaEngine.WriteSnapshot(&state); err != nil {
			return err
		}
		if err = e.InstallSnapshot(&state, nil); err != nil {
			return err
		}
	}
	_, err = r.forceMeta(e, f)
	return errors.Join(err, e.Close())
}

// forceMeta opens the meta group's machine on an engine and makes this server its only member.
func (r *recovery) forceMeta(e storage.Engine, end func(replica.Entry) error) (u wal.Update, err error) {
	first, begin, err := r.c.joiner.MetaInitialState(r.c.Identity(), nil, e)
	if err != nil {
		return u, fmt.Errorf("the meta group: %w", err)
	}
	if r.machine, err = meta.New(e, begin, first); err == nil {
		u, err = replica.ForceSingle(r.c.Log, meta.MetaGroup, r.c.Identity().Member, r.machine, end)
	}
	if err != nil {
		err = fmt.Errorf("the meta group: %w", err)
	}
	return u, err
}

// checkServers reports whether there are others to go on without.
func (r *recovery) checkServers() error {
	self := r.machine.Server(r.c.ServerID())
	if self == nil {
		return errors.New("this server stopped before it had received the cluster's metadata: there is nothing to recover")
	}
	r.report.Server, r.report.WasRemoved = self.Name, self.Removed
	for _, s := range r.machine.Servers() {
		if s != self {
			r.report.Removed = append(r.report.Removed, s.Name)
		}
	}
	if len(r.report.Removed) == 0 && r.mark.Cluster == 0 {
		return fmt.Errorf("server %q is the only member of its cluster, so there is nothing to recover; start it normally", self.Name)
	}
	return nil
}

// look says what can be kept, and opens that.
func (r *recovery) look() {
	for _, a := range r.machine.Streams("") {
		r.report.Streams = append(r.report.Streams, r.lookAt(a))
	}
}

// lookAt opens this server's replica of a stream, if there is one.
func (r *recovery) lookAt(a *meta.Stream) RecoveredStream {
	found := RecoveredStream{Account: a.Account, Stream: a.Config.Name, Outcome: OutcomeLost}
	self, has := a.On(r.c.ServerID())
	switch {
	case storeOf(&a.Config) == storeMemory:
		found.Outcome = OutcomeEmpty
		return found
	case a.GivenUp:
		found.Why = "it was abandoned earlier"
		return found
	case !has:
		found.Why = "the server has no replica of it"
		return found
	}
	s := &Stream{key: meta.Key{Account: a.Account, Name: a.Config.Name}}
	s.group = newGroup(r.c, wal.GroupID(a.Group), nil, s)
	s.assign.Store(a)
	l := s.newLocal(self.ID)
	if err := r.openReplica(s, l); err != nil {
		if l.engine != nil {
			err = errors.Join(err, l.engine.Close())
		}
		found.Why = err.Error()
		return found
	}
	s.local.Store(l)
	r.c.streams[s.key] = s // So that it is closed with the rest.
	r.kept = append(r.kept, s)
	found.Outcome = OutcomeKept
	return found
}

func (r *recovery) openReplica(s *Stream, l *local) error {
	if state := r.c.Records.Get(l.name).State; state == repair.Lost || state == repair.LogOnly {
		return recordedCause(r.c.Records, l.name)
	}
	if st, ok := r.c.Log.State(s.id); !ok && st.Damage == nil || ok && st.Last == 0 && st.Damage == nil {
		return errors.New("the server's replica is empty: it had not received any log entries yet")
	}
	store, err := r.c.stores.get(l.kind)
	if err != nil {
		return err
	}
	if l.engine, err = store.Open(l.name, storage.Options{}); err != nil {
		return err
	}
	var begin replica.Entry
	if a := s.Assignment(); a.Founded(l.id) {
		begin = host.GenesisEntry(a.Genesis)
	}
	if l.machine, err = stream.Open(l.engine, begin); err != nil {
		return err
	}
	if st, _ := r.c.Log.State(s.id); l.machine.Applied().Index+1 < st.First {
		return fmt.Errorf("%w: log entries are missing: the stored state ends at entry %d, but the log begins at %d", replica.ErrLost, l.machine.Applied().Index, st.First)
	}
	return nil
}

// do carries it out.
func (r *recovery) do() error {
	c, o := r.c, r.c.opts
	r.mark.Cluster = cmp.Or(r.mark.Cluster, host.RandomID())
	text, err := json.Marshal(r.mark)
	if err != nil {
		return err
	}
	if err := durable.Replace(o.FS, filepath.Join(o.Dir, host.RecoveryMark), ".new", text); err != nil {
		return fmt.Errorf("record the start of the recovery: %w", err)
	}
	if err := r.forceAll(); err != nil {
		return err
	}
	if err := r.writeLog(); err != nil {
		return fmt.Errorf("write the log of the new cluster: %w", err)
	}
	if err := c.Log.Close(); err != nil {
		return fmt.Errorf("close the log: %w", err)
	}
	c.Log = nil
	if err := o.FS.Rename(filepath.Join(o.Dir, host.WALDir), filepath.Join(o.Dir, host.WALOld)); err != nil {
		return err
	}
	if err := durable.SyncDir(o.FS, o.Dir); err != nil {
		return err
	}
	return r.finish()
}

// forceAll makes this server the only member of every group that it has a replica of. Which those are is known
// when the meta group's log is executed; that group itself is the last.
func (r *recovery) forceAll() error {
	u, err := r.forceMeta(r.c.metaEngine, func(at replica.Entry) error {
		r.look()
		if err := r.forceStreams(); err != nil {
			return err
		}
		command := meta.Recover{Cluster: r.c.Identity().Cluster, Server: r.c.ServerID()}
		for _, s := range r.kept {
			command.Groups = append(command.Groups, uint64(s.id))
		}
		results, err := r.machine.Apply(at, r.c.opts.WallClock(), [][]byte{meta.Encode(meta.KindRecover, &command)})
		if err != nil {
			return err
		}
		if refused := results[0].(*meta.Result).Err; refused != nil {
			return refused
		}
		return nil
	})
	r.updates = append(r.updates, u)
	return err
}

func (r *recovery) forceStreams() error {
	for _, s := range r.kept {
		l := s.local.Load()
		u, err := replica.ForceSingle(r.c.Log, s.id, l.id, l.machine, r.branchAt(s, l.machine))
		if err != nil {
			return fmt.Errorf("stream %s > %s: %w", s.key.Account, s.key.Name, err)
		}
		r.updates = append(r.updates, u)
		r.count(s, l)
	}
	return nil
}

// count reports the contents of a stream whose log has been replayed.
func (r *recovery) count(s *Stream, l *local) {
	st := l.engine.State()
	if h := l.machine.History(); h != nil {
		st.LastSeq = h.Branch // Report the last write, not the revisions that were skipped after it.
	}
	for i := range r.report.Streams {
		if f := &r.report.Streams[i]; f.Account == s.key.Account && f.Stream == s.key.Name {
			if f.Messages, f.LastSeq = st.Msgs, st.LastSeq; st.LastTime != 0 {
				f.LastWrite = time.Unix(0, st.LastTime).UTC()
			}
		}
	}
}

// writeLog makes the log of the new cluster, beside the old one.
func (r *recovery) writeLog() error {
	o, dir := r.c.opts, filepath.Join(r.c.opts.Dir, host.WALFresh)
	if err := o.FS.RemoveAll(dir); err != nil {
		return err
	}
	l, err := wal.Open(wal.Options{FS: o.FS, Dir: dir, ServerID: r.c.ServerID(), ClusterID: r.mark.Cluster})
	if err != nil {
		return err
	}
	return errors.Join(host.WriteLog(l, r.updates...), l.Close())
}

// finish puts the new log in its place and makes the server a member of the new cluster. What it does may be
// done already.
func (r *recovery) finish() error {
	c, o := r.c, r.c.opts
	in := func(name string) string { return filepath.Join(o.Dir, name) }
	if _, err := o.FS.Stat(in(host.WALDir)); errors.Is(err, fs.ErrNotExist) {
		if err := o.FS.Rename(in(host.WALFresh), in(host.WALDir)); err != nil {
			return fmt.Errorf("install the new log: %w", err)
		}
	}
	if err := durable.SyncDir(o.FS, o.Dir); err != nil {
		return err
	}
	id := c.Identity()
	id.Cluster, id.Founder = r.mark.Cluster, false
	id.Format = max(id.Format, meta.FormatMin) // The streams' new histories need it.
	if err := id.Save(o.FS, o.Dir); err != nil {
		return err
	}
	r.report.Cluster = fmt.Sprintf("%016x", id.Cluster)
	// The operator has chosen what this server has.
	for _, name := range append(c.Records.Names(repair.Diverged, repair.Frozen, repair.Suspect), host.MetaRecord) {
		if err := c.Records.Remove(name); err != nil {
			return err
		}
	}
	if err := c.Records.EndTrust(host.MetaRecord); err != nil {
		return err
	}
	if err := o.FS.RemoveAll(in(host.WALOld)); err != nil {
		return fmt.Errorf("remove the old log: %w", err)
	}
	return errors.Join(host.RemoveFile(o.FS, in(host.RecoveryMark)), durable.SyncDir(o.FS, o.Dir))
}
