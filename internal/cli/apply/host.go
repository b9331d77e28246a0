package apply

import (
	"context"
	"fmt"
	"os/signal"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/export"
	"github.com/cleatkv/cleat/internal/cli/fleet"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/child"
)

// Host is a destination, and the service that reads it.
type Host struct {
	Bucket      string
	File        export.File // without Check and Before; its Path is "" if there is only a command
	Check, Exec Command
	Retry       bool // repeat a failed Exec
	Revert      bool // it requires Exec and Retry

	Reporter     *fleet.Reporter       // may be nil
	ReportOutput bool                  // report what a failed Check or Exec has printed, which may quote secrets
	Written      func(*export.Content) // announces an install
	Notify       func(text string)
}

// Delivery is a version of an export.
type Delivery struct {
	Version  kvclient.Version
	Revision uint64 // for the check; in a single export, that of the latest exported value
	Content  *export.Content
	Err      error // why there is no content
	Flaw     error // why the content, although it is installed, does not count as applied
}

// Once installs one version.
func (h *Host) Once(ctx context.Context, d Delivery) error {
	h.File.Complete()
	l := newLoop(h, newMachine(policy{}, export.Trial{}))
	err := l.run(ctx, func(deliver func(Delivery) error) error {
		err := deliver(d)
		if d.Err != nil || export.BlamesContent(err) {
			return h.kept(err)
		}
		return err
	})
	if l.started && supersedes(identify(d), l.changed, h.File.LoadTrial()) {
		l.do(ctx, forget{})
	}
	return err
}

// supersedes reports whether a single export has installed another version than that of a watch's trial. The next watch
// must not go back to the fallback then.
func supersedes(id string, changed bool, t export.Trial) bool {
	if t.Failure.Count > 0 {
		return id != t.Failure.ID
	}
	return changed && t.Fallback != nil
}

// Watch installs each version of a source until a stop signal arrives, and then lets a running command finish.
func (h *Host) Watch(ctx context.Context, source *export.Source, debounce time.Duration) error {
	m := h.resume(rewriteAdvice(h.Bucket, source.Renderer))
	return h.untilSignal(ctx, m, func(ctx context.Context, deliver func(Delivery) error) error {
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)
		started := false
		return source.Watch(ctx, h.File, debounce, func(c *export.Content, v kvclient.Version, withheld error) error {
			err := deliver(Delivery{Version: v, Revision: v.Revision, Content: c, Err: withheld})
			if err == nil {
				started = true
				return nil
			}
			if !started && withheld == nil && !export.BlamesContent(err) {
				fail(err) // No change of the keys corrects an unwritable path.
			}
			return h.kept(err)
		})
	})
}

// resume returns a machine that continues where an earlier watch has ended.
func (h *Host) resume(rewrite string) *machine {
	h.File.KeepCopies = true
	if !h.Revert { // A revert needs the state directory anyway.
		h.File.Memo = new(export.Memo)
	}
	h.File.Complete()
	t := h.File.LoadTrial()
	if !h.ReportOutput { // The flag may have been dropped because the output has a secret.
		t.Failure.Output = ""
	}
	return newMachine(h.policy(rewrite), t)
}

// OnChange runs the command after each burst of changes, until a stop signal arrives.
func (h *Host) OnChange(ctx context.Context, f *kvclient.Follower) error {
	return h.untilSignal(ctx, newMachine(h.policy(""), export.Trial{}), func(ctx context.Context, deliver func(Delivery) error) error {
		return f.OnChange(ctx, func(revision uint64) {
			_ = deliver(Delivery{Version: kvclient.Version{Revision: revision}}) // Without a destination, nothing can fail.
		})
	})
}

func (h *Host) policy(rewrite string) policy {
	// Without these flags, the command may be one of 0.8, whose service is free to rewrite its own file.
	inspects := h.File.InPlace || h.Revert
	return policy{reloads: h.Exec.Line != "", retries: h.Retry, reverts: h.Revert, inspects: inspects, rewrite: rewrite}
}

func (h *Host) untilSignal(ctx context.Context, m *machine, follow func(context.Context, func(Delivery) error) error) error {
	ctx, stop := signal.NotifyContext(ctx, child.StopSignals...)
	return newLoop(h, m).run(ctx, func(deliver func(Delivery) error) error {
		defer stop() // Before the wait for the command, so that a second SIGTERM ends this process.
		err := follow(ctx, deliver)
		if err != nil && ctx.Err() != nil {
			return cli.ErrInterrupted
		}
		return err
	})
}

// kept adds to an error what has become of the destination.
func (h *Host) kept(err error) error {
	if _, partial := err.(partialError); partial {
		return err
	}
	return fmt.Errorf("keeping %s unchanged: %w", h.File.Path, err)
}

// rewriteAdvice says how to get a rejected version tried again. kv revert cannot serve, because it needs a history.
func rewriteAdvice(bucket string, r *export.Renderer) string {
	const advice = "publish a correction, or to try the same content again, write "
	if subject.HasWildcard(r.Filter) {
		return advice + "one of the keys " + r.Filter + " with cleat kv put, without --if-changed"
	}
	value := " --file FILE"
	if r.Dir {
		value = " --dir DIRECTORY"
	}
	return advice + "the key without --if-changed: cleat kv put " + cli.Words(bucket, r.Filter) + value
}

// identify returns an ID that survives a restart, and changes when a key is written or is rendered differently. A tree has
// no Data, but it depends on nothing except its key.
func identify(d Delivery) string {
	return fmt.Sprintf("%s-%x", d.Version.Digest, d.Content.Sum())
}
