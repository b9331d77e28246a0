package cluster

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/losses"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

// Conflict is a replica that is stopped because it disagrees with the other replicas of its group. It stays stopped
// until an operator keeps or discards it; see Resolve.
type Conflict struct {
	Server   string                   `json:"server"`
	Account  string                   `json:"account,omitempty"` // "" for the meta group
	Stream   string                   `json:"stream,omitempty"`
	Kind     consistency.Disagreement `json:"kind"`
	Cause    string                   `json:"cause"`
	Replicas int                      `json:"replicas"`

	// The replica's stored state. For the meta group, Messages is the number of streams.
	Messages  uint64    `json:"messages"`
	LastSeq   uint64    `json:"last_sequence"`
	LastWrite time.Time `json:"last_write,omitzero"`
	// Unapplied counts the committed log entries that the stored state does not include yet.
	Unapplied uint64 `json:"unapplied_entries"`
	// Unreadable says why the stored state is unknown, if it is.
	Unreadable string `json:"unreadable,omitempty"`
	// Contents has a checksum of each subject's newest message, or of each stream's record for the meta group.
	Contents map[string][sha256.Size]byte `json:"-"`

	Decision Decision `json:"decision,omitempty"`

	record string
	group  uint64
}

// Decision is an operator's verdict on a Conflict. The zero value leaves the replica stopped.
type Decision string

// The decisions.
const (
	Keep    Decision = "keep"
	Discard Decision = "discard"
)

// Resolve lists the conflicts in the data directory of a stopped server. It passes them to decide, which may set their
// Decision, and records those decisions unless decide fails. The server acts on them when it starts.
func Resolve(o Options, decide func([]*Conflict) error) (err error) {
	c := New(o)
	defer func() { err = errors.Join(err, c.Close()) }()
	r := &recovery{c: c, report: &Recovery{}}
	if err = r.open(); err != nil {
		return err
	}
	if r.mark.Cluster != 0 {
		return fmt.Errorf("%s: %w", o.Dir, host.ErrRecovering)
	}
	if err = r.openState(); err != nil {
		return err
	}
	var all []*Conflict
	if err = r.withMeta(func(replica.Entry) error { all = r.conflicts(); return nil }); err != nil {
		return err
	}
	if err = decide(all); err != nil {
		return err
	}
	if slices.ContainsFunc(all, func(c *Conflict) bool { return c.Decision == Keep && c.Kind == consistency.Outvoted }) {
		return errors.New("a majority continues without this replica, so it can only be discarded; to save its data first, recover a copy of the directory")
	}
	for _, conflict := range all {
		// The writes of a discarded replica are lost too, but a majority that has outvoted it keeps its history.
		if conflict.Decision != "" && conflict.Stream != "" && conflict.Kind != consistency.Outvoted {
			if err = losses.Record(o.FS, o.Dir, losses.Mark{Cause: api.CauseResolve, Inexact: true}, conflict.group); err != nil {
				return err
			}
		}
		if err = conflict.recordDecision(c.Records); err != nil {
			return fmt.Errorf("record the decision: %w", err)
		}
	}
	return nil
}

// recordDecision replaces the replica's health record. See the file comment of consistency/divergence.go.
func (c *Conflict) recordDecision(records *repair.Records) error {
	isMeta := c.record == host.MetaRecord
	switch {
	case c.Decision == "":
		return nil
	case c.Decision == Keep && isMeta:
		return records.Trust(host.MetaRecord)
	case c.Decision == Keep, isMeta:
		return records.Remove(c.record)
	}
	state := repair.Lost // Its log has forked, so it must not vote again.
	if c.Kind == consistency.ContentsDiffer {
		state = repair.LogOnly
	}
	return records.Discard(c.record, state)
}

func (r *recovery) conflicts() (all []*Conflict) {
	add := func(record string, replicas int) *Conflict {
		cause := r.c.Records.Get(record).Text
		c := &Conflict{Kind: consistency.DisagreementOf(cause), Cause: cause, Replicas: replicas, record: record}
		c.Contents = make(map[string][sha256.Size]byte)
		if self := r.machine.Server(r.c.ServerID()); self != nil {
			c.Server = self.Name
		}
		all = append(all, c)
		return c
	}
	streams := r.machine.Streams("")
	if r.c.Records.Get(host.MetaRecord).State == repair.Diverged {
		c := add(host.MetaRecord, len(r.machine.Servers()))
		c.Messages = uint64(len(streams))
		for _, a := range streams {
			record, _ := json.Marshal(a) // The meta group stores it as JSON.
			c.Contents[a.Account+" > "+a.Config.Name] = sha256.Sum256(record)
		}
	}
	for _, a := range streams {
		self, ok := a.On(r.c.ServerID())
		name := engineName(wal.GroupID(a.Group), self.ID)
		if !ok || r.c.Records.Get(name).State != repair.Diverged {
			continue
		}
		c := add(name, len(a.Replicas))
		c.Account, c.Stream, c.group = a.Account, a.Config.Name, a.Group
		if err := r.readContents(a, c); err != nil {
			c.Unreadable = err.Error()
		}
	}
	return all
}

// readContents fills in what a stream's replica stores.
func (r *recovery) readContents(a *meta.Stream, c *Conflict) (err error) {
	if storeOf(&a.Config) == storeMemory {
		return nil
	}
	store, err := r.c.stores.get(storeOf(&a.Config))
	if err != nil {
		return err
	}
	e, err := store.Open(c.record, storage.Options{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, e.Close()) }()
	st := e.State()
	c.Messages, c.LastSeq = st.Msgs, st.LastSeq
	if st.LastTime != 0 {
		c.LastWrite = time.Unix(0, st.LastTime).UTC()
	}
	if log, _ := r.c.Log.State(wal.GroupID(a.Group)); log.Hard.Commit > e.Applied().Index {
		c.Unapplied = log.Hard.Commit - e.Applied().Index
	}
	var newest []uint64
	e.Subjects([]string{">"}, "", func(_ string, s storage.SubjectState) bool {
		newest = append(newest, s.Last)
		return true
	})
	for _, seq := range newest {
		m, err := e.Load(seq)
		if err != nil {
			return err
		}
		c.Contents[m.Subject] = sha256.Sum256(slices.Concat(m.Header, m.Data))
	}
	return nil
}
