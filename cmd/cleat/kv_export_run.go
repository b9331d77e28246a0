package main

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/export"
	"github.com/cleatkv/cleat/internal/cli/fleet"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/child"
)

// exportRun is one run of kv export.
type exportRun struct {
	*exportOptions
	*clientRun
	bucket   string
	progress *fleet.Progress
}

func (e exportRun) run(ctx context.Context) error {
	e.progress = &fleet.Progress{Publish: func(fleet.Outcome) {}}
	if e.reports != "" {
		path, err := filepath.Abs(e.file)
		if err != nil {
			return err
		}
		reporter := fleet.StartReporter(e.Client, e.reports, fleet.Export{Host: e.host, Path: path, Bucket: e.bucket, Keys: e.renderer.Filter}, note)
		defer reporter.Close()
		e.progress.Publish = reporter.Publish
	}
	e.warnOfHiddenKeys(ctx, e.bucket, e.renderer.Filter)
	if e.file != "" && e.renderer.Flat() && (export.File{Path: e.file}).IsNested(e.renderer.Format) {
		note("warning: " + e.file + " is nested, but this export is flat, so its application may not read it; pass --nested")
	}
	if !e.watching {
		return e.once(ctx)
	}
	return e.exec.during(ctx, e.keep)
}

func (e exportRun) source() *export.Source {
	return &export.Source{Client: e.Client, Bucket: e.bucket, At: &e.at, Renderer: &e.renderer, Notify: note}
}

// dumps reports whether a single export shows the keys as they are, whatever their shape says.
func (e exportRun) dumps() bool { return e.renderer.Flat() && !e.renderer.EnvNames }

// read reads the keys once. The version is unknown with --at.
func (e exportRun) read(ctx context.Context) (entries map[string]jetstream.KeyValueEntry, version kvclient.Version, err error) {
	read := func(filter string) (err error) {
		if e.at.Given() {
			entries, _, err = entriesAt(ctx, e.clientRun, e.bucket, filter, &e.at)
		} else {
			entries, version, err = e.VersionedEntries(ctx, e.bucket, filter, kvclient.WatchOptions{})
		}
		return err
	}
	if e.dumps() {
		err = read(e.renderer.Filter)
	} else {
		err = e.source().Read(ctx, read)
	}
	return entries, version, err
}

// render returns the file, and removes the entries that are not in it.
func (e exportRun) render(ctx context.Context, entries map[string]jetstream.KeyValueEntry) (*export.Content, error) {
	r, keys, dump := &e.renderer, kvclient.Values(entries), e.dumps()
	if err := r.Incomplete(keys); err != nil && dump {
		note("warning: " + err.Error())
	} else if err != nil {
		return nil, e.kept(err)
	}
	c, err := r.Render(keys)
	if err != nil {
		return nil, e.kept(err)
	}
	if !dump && !e.at.Given() {
		missing, absences := r.Missing(keys, keys), kvclient.Absences(entries)
		lookup := kvclient.Lookup{Client: e.Client, Bucket: e.bucket, Filter: r.Filter}
		_ = lookup.Resolve(ctx, missing, absences, time.Time{}) // After a failure, the keys remain doubtful.
		c.NoteMissing(keys, missing, absences)
		r.NoteLostShape(ctx, c, lookup, map[string]kvclient.Absence{})
	}
	maps.DeleteFunc(entries, func(key string, entry jetstream.KeyValueEntry) bool {
		return entry.Operation() != jetstream.KeyValuePut || !subject.Match(r.Filter, key)
	})
	return c, nil
}

func (e exportRun) once(ctx context.Context) error {
	entries, version, err := e.read(ctx)
	if err != nil {
		return err
	}
	if err := e.write(ctx, entries); err != nil {
		e.refuse(ctx, version, err)
		return err
	}
	e.progress.Replaced(version)(nil)
	return nil
}

// refuse records that a version was not installed, unless the error says nothing about that version.
func (e exportRun) refuse(ctx context.Context, version kvclient.Version, err error) {
	if reason := export.Reason(err); reason != "" && ctx.Err() == nil {
		e.progress.Refused(version, reason)
	}
}

// write exports entries. If the format cannot hold some, it writes the others and then returns an error.
func (e exportRun) write(ctx context.Context, entries map[string]jetstream.KeyValueEntry) error {
	content, err := e.render(ctx, entries)
	if err != nil {
		return err
	}
	if filter := e.renderer.Filter; len(entries) == 0 && filter != ">" && !content.Shaped {
		note(fmt.Sprintf("warning: the export is empty, because no key of %s matches %s", e.bucket, filter))
	}
	if e.renderer.Flat() {
		noteKeys("warning: an import makes these keys permanent, because an export has no leases or TTLs", kvclient.Temporary(entries))
	}
	var revision uint64
	for _, entry := range entries { // order: a maximum
		revision = max(revision, entry.Revision())
	}
	if e.file == "" {
		e.out.Raw = e.out.Raw || !e.style.Terminal // A redirected file must be exact.
		_, err = e.out.Write(content.Data)
	} else if _, err = e.destination(ctx, revision).Replace(content); export.CheckFailed(err) {
		err = e.kept(err)
	}
	if err != nil {
		return err
	}
	if e.report(content); len(content.Omitted) > 0 {
		return &cli.Error{Code: cli.ExitGeneral,
			Err:   fmt.Errorf("the export omits %s whose name or value %s cannot represent", cli.Plural(len(content.Omitted), "key"), e.renderer.Format),
			Hints: append(firstLines(content.Omitted), "YAML and JSON hold any value, and a backup includes every key: cleat backup --help")}
	}
	return nil
}

// keep rewrites the file whenever the keys change, and calls replaced each time. The first good export always counts,
// because an earlier process may have ended before it could act on the file.
func (e exportRun) keep(ctx context.Context, replaced func(hookRequest)) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	started, stale := false, false
	return e.source().Watch(ctx, export.File{Path: e.file}, e.debounce, func(content *export.Content, version kvclient.Version, err error) error {
		changed := false
		if err == nil {
			changed, err = e.destination(ctx, version.Revision).Replace(content)
			if err != nil && !started && !export.CheckFailed(err) {
				defer fail(err) // No change of the keys corrects an unwritable path.
			}
		}
		switch {
		case err != nil:
			stale = true
			e.refuse(ctx, version, err)
			return e.kept(err)
		case changed || !started:
			e.report(content)
			noteKeys("warning: the export omits keys whose names or values the file format cannot represent", content.Omitted)
			replaced(hookRequest{e.env(e.file, version.Revision), e.progress.Replaced(version)})
		default:
			e.progress.Unchanged(version)
			if stale {
				note(e.file + " is current again")
			}
		}
		started, stale = true, false
		return nil
	})
}

// kept adds to an error that the file was left alone.
func (e exportRun) kept(err error) error {
	if e.file == "" {
		return err
	}
	return fmt.Errorf("keeping %s unchanged: %w", e.file, err)
}

func (e exportRun) env(file string, revision uint64) []string {
	return []string{"CLEAT_BUCKET=" + e.bucket, fmt.Sprint("CLEAT_REVISION=", revision), "CLEAT_FILE=" + file}
}

func (e exportRun) destination(ctx context.Context, revision uint64) export.File {
	f := export.File{Path: e.file, InPlace: !e.watching, Warn: func(err error) { note("warning: " + err.Error()) }}
	if e.check == "" {
		return f
	}
	f.Suffix = e.checkSuffix
	f.Check = func(candidate string) error {
		candidate, err := filepath.Abs(candidate) // nginx, for one, resolves a relative path elsewhere.
		if err != nil {
			return err
		}
		ctx, stop := signal.NotifyContext(ctx, child.StopSignals...) // A signal must not leave the candidate behind.
		defer stop()
		cmd := child.Shell(e.check)
		cmd.Stdout, cmd.Stderr, cmd.Env = os.Stderr, os.Stderr, append(cmd.Environ(), e.env(candidate, revision)...)
		return child.Run(ctx, cmd, e.checkTimeout)
	}
	return f
}

func (e exportRun) report(c *export.Content) {
	if c.Tree != nil {
		fmt.Fprintf(cli.Stderr, "%s of %s written to %s\n", cli.Plural(c.Tree.Files(), "file"), e.bucket, e.dir)
	} else if e.file != "" {
		fmt.Fprintf(cli.Stderr, "%s of %s written to %s\n", cli.Plural(c.Keys, "key"), e.bucket, e.file)
	}
	for _, w := range c.Warnings {
		noteKeys("warning: "+w.Text, w.Keys)
	}
}

// warnOfHiddenKeys warns if the user's grants may hide keys from the result. It ignores errors, because the read itself
// reports them.
func (r *clientRun) warnOfHiddenKeys(ctx context.Context, bucket, pattern string) {
	if all, err := r.ReadsAll(ctx, bucket, pattern); !all && err == nil {
		note("warning: the result may be incomplete, because the user may not read all keys that match " + pattern + " in bucket " + bucket)
	}
}
