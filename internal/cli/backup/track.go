package backup

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// track is a backup writer's progress in one stream.
type track struct {
	base            *base
	config          *api.StreamConfig // the configuration last written to the backup, if it differs from base's
	announced       bool              // base is in a manifest
	through         time.Time         // the last checkpoint that reached the stream
	last            uint64            // the last revision applied to the model
	lastTime        int64             // its time; 0 if unknown
	model           *model            // nil if there are no increments
	consumers       string            // as last written, in JSON
	broken          error             // why the stream needs a new full copy
	resumed         bool              // it has a new tail, and checkResume has yet to pass
	diverged        bool              // the previous track ended with errDiverged
	messages, bytes uint64            // stored in the stream, as of through

	surplus        surplus
	configRevision uint64  // see api.Applied; 0 until checkEdits has passed
	ending         *update // the last changes before an edit, until they are in a manifest; see endBeforeEdit

	tail *tail
	// out is the incremental file that is being written. If a checkpoint cannot read the stream, out stays open for the
	// next checkpoint.
	out     *fileWriter
	archive *archive.Writer
}

// breakError says why a stream's backup cannot continue incrementally and needs a new full copy.
type breakError struct{ error }

func (e breakError) Unwrap() error { return e.error }

// targetError is a failure to write to the backup target. It aborts the whole backup, whereas other errors affect only
// one stream.
type targetError struct{ error }

func (e targetError) Unwrap() error { return e.error }

const noConsumers = "null"

// hasIncrements reports whether a stream can be backed up incrementally. Mirrors cannot, nor can streams in which an
// acknowledgement removes the message.
func hasIncrements(c *api.StreamConfig) bool {
	return c.Retention == api.LimitsRetention && c.Mirror == nil
}

func storedConfig(c api.StreamConfig) api.StreamConfig {
	c.Metadata = api.WithoutServerMetadata(c.Metadata)
	return c
}

// continues reports whether a stream's backup can continue incrementally after its configuration changed. It can if the
// changed settings affect neither which messages the stream keeps nor how a restore reads them.
func continues(from, to api.StreamConfig) bool {
	for _, c := range []*api.StreamConfig{&from, &to} {
		c.Description, c.Replicas, c.Placement, c.MaxConsumers, c.Republish = "", 0, nil, 0, nil
		c.AllowAtomicPublish, c.AllowBatchPublish, c.AllowDirect = false, false, false
		kept := map[string]string{}
		for key, value := range c.Metadata {
			if strings.HasPrefix(key, "cleat.") && !strings.HasPrefix(key, api.MetadataRetain) && key != api.MetadataCompactAfter &&
				!api.IsReplicaRecord(key) {
				kept[key] = value
			}
		}
		c.Metadata = kept
	}
	return reflect.DeepEqual(from, to)
}

// edited returns the stream's configuration if it differs from the one last written to the backup, and records it as
// written.
func (t *track) edited(info *api.StreamInfo) *api.StreamConfig {
	config := storedConfig(info.Config)
	if reflect.DeepEqual(&config, cmp.Or(t.config, &t.base.Config)) {
		return nil
	}
	t.config = &config
	return t.config
}

func (t *track) stopTail() {
	if t.tail != nil {
		t.tail.stop()
		t.tail = nil
	}
}

func (t *track) close() {
	t.stopTail()
	if t.out != nil {
		t.out.upload.discard()
		t.out, t.archive = nil, nil
	}
}

// copyStream takes a full copy of a stream, and returns the stream's backup state (a track). In a continuous backup,
// the track is already receiving the revisions that were written after the copy.
func (w *writer) copyStream(ctx context.Context, name string, p *positions) (_ *track, err error) {
	info, err := w.source.info(ctx, name)
	if err != nil {
		return nil, err
	}
	t := &track{base: &base{Config: storedConfig(info.Config), Created: info.Created, History: info.History, Time: info.TimeStamp}, consumers: noConsumers}
	if info.Config.Mirror != nil {
		w.notify(fmt.Sprintf("%s: saved the configuration only, because it is a mirror", name))
		return t, nil
	}
	snap, err := w.source.snapshot(ctx, name)
	if err != nil {
		return nil, err
	}
	defer snap.Close()
	defer func() {
		if err != nil {
			t.close()
		}
	}()
	t.base.Config, t.base.Time, t.last = storedConfig(snap.Config), later(info.TimeStamp, snap.State.LastTime), snap.State.LastSeq
	t.messages, t.bytes = snap.State.Msgs, snap.State.Bytes
	// Date the copy after its own consumer positions were read, and after an edit that it already reflects.
	if p == nil && snap.State.Consumers > 0 || changesRemovals(api.ConfigChanges(&info.Config, &snap.Config)) {
		if info, err = w.source.info(ctx, name); err != nil {
			return nil, err
		}
		t.base.Time = later(t.base.Time, info.TimeStamp)
	}
	if w.head.Follow {
		t.model = newModel(&t.base.Config)
		t.model.entries = make([]entry, 0, snap.State.Msgs) // Growing it would need room for a second copy.
		t.model.policy.update(info)
		if hasIncrements(&t.base.Config) {
			t.tail, _ = w.startTail(ctx, t) // The next checkpoint tries again.
		}
	}
	if t.out, err = w.createFile("full"); err != nil {
		return nil, err
	}
	if t.out.Messages, err = w.copyArchive(t, snap, p); err != nil {
		return nil, err
	}
	t.out.Last = t.last
	if t.base.Full, err = w.commitFile(ctx, t); err != nil {
		return nil, err
	}
	w.notify(fmt.Sprintf("%s: copied %s, %s", name, cli.Plural(int(t.base.Full.Messages), "message"), cli.Bytes(uint64(t.base.Full.Size))))
	return t, nil
}

// copyArchive writes a snapshot to t.out and returns the number of messages. A failure to write is not a targetError,
// because the target may still have room for smaller streams.
func (w *writer) copyArchive(t *track, snap *snapshot, p *positions) (uint64, error) {
	name, at, shown := t.base.Config.Name, t.base.Time.UnixNano(), time.Now()
	out, failed := archive.NewWriter(t.out, &snap.State, at)
	if failed != nil {
		return 0, failed
	}
	v := &visitor{consumer: func(c *archive.Consumer) {
		if p != nil && p.consumers[c.Config.Durable].Config.Durable == "" {
			w.notify(fmt.Sprintf("warning: %s: consumer %s is saved without its position, because it is new or this user cannot list it",
				name, c.Config.Durable))
		}
		t.consumers, failed = "", cmp.Or(failed, out.Consumer(p.rewind(c, t.base.Created), at))
	}}
	v.message = func(m *storage.Message) error {
		if m.Seq == t.last {
			t.lastTime = m.Time
		}
		if t.model != nil {
			t.model.policy.KeyEndFrom, t.model.policy.SourceKeyEnds = v.lineage.KeyEndFrom, v.lineage.SourceKeyEnds
			t.model.load(m)
		}
		if v.messages%1024 == 0 && time.Since(shown) > progressEvery {
			shown = time.Now()
			w.notify(fmt.Sprintf("%s: copied %s of %s messages", name, cli.Comma(v.messages), cli.Comma(snap.State.Msgs)))
		}
		return out.Message(m)
	}
	switch err := cmp.Or(archive.Read(snap, name, v), failed); {
	case err != nil:
		return 0, err
	case v.messages != snap.State.Msgs:
		return 0, fmt.Errorf("the full copy of the stream is incomplete: received %d of %d messages", v.messages, snap.State.Msgs)
	}
	t.base.History, t.out.Sources = cmp.Or(v.lineage.History, t.base.History), v.lineage.Sources
	t.out.policy = policyOf(&v.lineage)
	return v.messages, out.Close()
}

func (w *writer) commitFile(ctx context.Context, t *track) (*file, error) {
	w.uncommitted.add(t.out.Name)
	f, err := t.out.commit(ctx)
	t.out.upload.discard()
	t.out, t.archive = nil, nil
	if err != nil {
		return nil, targetError{err}
	}
	return f, nil
}
