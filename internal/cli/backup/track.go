package backup

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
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
	base      *base
	config    *api.StreamConfig // the configuration last written to the backup, if it differs from base's
	announced bool              // base is in a manifest
	through   time.Time         // the last checkpoint that reached the stream
	last      uint64            // the last revision applied to the model
	lastTime  int64             // its time; 0 if unknown
	model     *model            // nil if there are no increments
	consumers string            // as last written, in JSON
	broken    error             // why the stream needs a new full copy

	tail *tail
	// out is the incremental file that is being written. If a checkpoint cannot read the stream, out stays open for the
	// next checkpoint.
	out     *fileWriter
	archive *archive.Writer
}

// breakError says why a stream's backup cannot continue incrementally and needs a new full copy.
type breakError struct{ error }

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
			if strings.HasPrefix(key, "cleat.") && key != api.MetadataRetain && key != api.MetadataRetainBytes {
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
	if t.stopTail(); t.out != nil {
		t.out.upload.discard()
		t.out, t.archive = nil, nil
	}
}

// copyStream takes a full copy of a stream, and returns the stream's backup state (a track). In a continuous backup,
// the track is already receiving the revisions that were written after the copy.
func (w *writer) copyStream(ctx context.Context, name string) (_ *track, err error) {
	info, err := w.source.info(ctx, name)
	if err != nil {
		return nil, err
	}
	t := &track{base: &base{Config: storedConfig(info.Config), Created: info.Created, Time: info.TimeStamp}, consumers: noConsumers}
	if info.Config.Mirror != nil {
		w.notify(fmt.Sprintf("%s: saved the configuration only, because it is a mirror", name))
		return t, nil
	}
	snap, err := w.source.snapshot(ctx, name)
	if err != nil {
		return nil, err
	}
	defer snap.close()
	defer func() {
		if err != nil {
			t.close()
		}
	}()
	t.base.Config, t.base.Time, t.last = storedConfig(snap.Config), later(info.TimeStamp, snap.State.LastTime), snap.State.LastSeq
	v := &visitor{consumer: func(*archive.Consumer) { t.consumers = "" }}
	if w.head.Follow {
		t.model = newModel(&t.base.Config)
		if hasIncrements(&t.base.Config) {
			t.tail, _ = startTail(ctx, w.source, name, t.last, w.buffered) // The next checkpoint tries again.
		}
	}
	shown := time.Now()
	v.message = func(m *storage.Message) error {
		if t.model != nil {
			t.model.load(m)
		}
		if v.messages%1024 == 0 && time.Since(shown) > progressEvery {
			shown = time.Now()
			w.notify(fmt.Sprintf("%s: copied %s of %s messages", name, cli.Comma(v.messages), cli.Comma(snap.State.Msgs)))
		}
		return nil
	}
	if t.out, err = w.createFile("full"); err != nil {
		return nil, err
	}
	out := bufio.NewWriter(t.out) // bufio retains a write error, which the archive reader would report as corruption.
	err = archive.Read(io.TeeReader(snap, out), name, v)
	switch failed := out.Flush(); {
	case failed != nil:
		return nil, targetError{failed}
	case snap.err != nil && !errors.Is(snap.err, io.EOF):
		return nil, snap.err
	case err != nil:
		return nil, err
	case v.messages != snap.State.Msgs:
		return nil, fmt.Errorf("the full copy of the stream is incomplete: received %d of %d messages", v.messages, snap.State.Msgs)
	}
	t.out.Messages, t.out.Last = v.messages, t.last
	if t.base.Full, err = t.commitFile(ctx); err != nil {
		return nil, err
	}
	w.notify(fmt.Sprintf("%s: copied %s, %s", name, cli.Plural(int(v.messages), "message"), cli.Bytes(uint64(t.base.Full.Size))))
	return t, nil
}

func (t *track) commitFile(ctx context.Context) (*file, error) {
	f, err := t.out.commit(ctx)
	t.out.upload.discard()
	if t.out, t.archive = nil, nil; err != nil {
		return nil, targetError{err}
	}
	return f, nil
}

// advance writes the stream's changes, up to the last revision in info, to an incremental file. It returns a nil file
// if there are no changes.
func (w *writer) advance(ctx context.Context, t *track, info *api.StreamInfo) (*file, error) {
	state := &info.State
	switch {
	case t.broken != nil:
		return nil, t.broken
	case !info.Created.Equal(t.base.Created):
		return nil, breakError{errors.New("the stream was deleted and created again")}
	case !continues(t.base.Config, info.Config):
		return nil, breakError{errors.New("the configuration changed")}
	case t.base.Config.Mirror != nil:
		return nil, nil
	case state.LastSeq < t.last:
		return nil, breakError{errors.New("the stream now ends at an earlier revision than its backup")}
	case state.LastSeq > t.last && !hasIncrements(&t.base.Config):
		return nil, breakError{errors.New("the stream has no increments")}
	}
	if err := w.catchUp(ctx, t, state.LastSeq); err != nil {
		return nil, err
	}
	switch {
	case t.lastTime != 0 && t.lastTime != state.LastTime.UnixNano() && state.Msgs > 0:
		return nil, breakError{errors.New("the stream's last revision has a different timestamp in the backup")}
	case !t.model.matches(state, info.TimeStamp):
		return nil, breakError{errors.New("messages were removed without a marker, as by a purge or a compaction")}
	}
	var consumers []*archive.Consumer
	if state.Consumers > 0 {
		var err error
		if consumers, err = w.source.consumers(ctx, info.Config.Name, t.last); err != nil {
			return nil, err
		}
	}
	encoded, err := json.Marshal(consumers)
	if err != nil || t.out == nil && string(encoded) == t.consumers {
		return nil, err
	}
	if err := w.openIncrement(t); err != nil {
		return nil, err
	}
	for _, c := range consumers {
		if err := t.archive.Consumer(c, info.TimeStamp.UnixNano()); err != nil {
			return nil, targetError{err}
		}
	}
	if err := t.archive.Close(); err != nil {
		return nil, targetError{err}
	}
	t.consumers, t.out.Last = string(encoded), t.last
	return t.commitFile(ctx)
}

// catchUp appends the revisions up to last to the incremental file that is being written.
func (w *writer) catchUp(ctx context.Context, t *track, last uint64) error {
	name, restarts := t.base.Config.Name, 0
	if t.tail == nil && t.last == last && hasIncrements(&t.base.Config) && !t.base.Config.Sealed {
		t.tail, _ = startTail(ctx, w.source, name, t.last, w.buffered) // A failure matters only once there are changes.
	}
	for t.last < last {
		if t.tail == nil {
			var err error
			if t.tail, err = startTail(ctx, w.source, name, t.last, w.buffered); refusal(err) != nil {
				return breakError{fmt.Errorf("cannot resume after revision %d: %w", t.last, err)}
			} else if err != nil {
				return err
			}
		}
		m, err := t.tail.next(ctx)
		if errors.Is(err, errSkipped) {
			return breakError{fmt.Errorf("the server no longer has revision %d", t.last+1)}
		}
		if err != nil {
			if t.stopTail(); restarts > 0 {
				return err
			}
			restarts++
			continue
		}
		if !t.model.apply(m) {
			return breakError{fmt.Errorf("revision %d purges keys by wildcard", m.Seq)}
		}
		if err := w.openIncrement(t); err != nil {
			return err
		}
		if t.out.Messages++; t.out.Messages == 1 {
			t.out.FirstTime = time.Unix(0, m.Time).UTC()
		}
		if err := t.archive.Message(m); err != nil {
			return targetError{err}
		}
		t.last, t.lastTime = m.Seq, m.Time
	}
	return nil
}

func (w *writer) openIncrement(t *track) (err error) {
	if t.out != nil {
		return nil
	}
	if t.out, err = w.createFile("changes"); err != nil {
		return err
	}
	t.out.After = t.last
	if t.archive, err = archive.NewWriter(t.out, &api.StreamState{FirstSeq: t.last + 1}, 0); err != nil {
		return targetError{err}
	}
	return nil
}
