package copies

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// The backup targets, below the hub's directory.
const continuous, single = "continuous", "single"

type gap struct {
	Stream, Reason string
	From, To       time.Time
}

// awaitBackup waits until the continuous backup covers the present, and returns its gaps.
func (r *round) awaitBackup() (gaps []gap) {
	r.t.Helper()
	now := time.Now()
	must(r.t, wait.Poll(wait.Timeout, func() error {
		time.Sleep(400 * time.Millisecond) // Each attempt starts a process.
		out, err := process.Output(r.hub.app.command(r.t.Context(), "backup", "list", continuous, "-o", "json"))
		if err != nil {
			return err
		}
		var backups []struct {
			To      time.Time
			Missing []string
			Gaps    []gap
		}
		if err := json.Unmarshal([]byte(out), &backups); err != nil {
			return err
		}
		for _, b := range backups {
			if b.To.After(now) && len(b.Missing) == 0 {
				gaps = b.Gaps
				return nil
			}
		}
		return fmt.Errorf("the backup does not reach %v: %s", now, out)
	}))
	return gaps
}

// restored is the result of a restore of many buckets.
type restored struct {
	account *account
	refused map[string]error // by bucket
}

var (
	inGap       = regexp.MustCompile(`in a gap of the backup of bucket ([\w-]+)`)
	notRestored = regexp.MustCompile(`cannot restore bucket ([\w-]+)`)
)

// restore restores all origins with their mirrors and sources.
func (r *round) restore(target string) restored {
	var names []string
	for _, o := range r.origins {
		names = append(names, o.name, o.mirror.name, o.source.name)
	}
	return r.restoreBuckets(names, target)
}

// restoreBuckets restores buckets into an empty account. It continues without a bucket that the command refuses, so that
// one failure does not hide others.
func (r *round) restoreBuckets(names []string, args ...string) restored {
	result := restored{r.hub.spareAccount(), make(map[string]error)}
	for len(names) > 0 {
		command := append([]string{"backup", "restore", "--skip-existing"}, args...)
		for _, name := range names {
			command = append(command, "--bucket="+name)
		}
		out, err := result.account.cleat(command...)
		if err == nil {
			break
		}
		found := append(inGap.FindStringSubmatch(out), notRestored.FindStringSubmatch(out)...)
		if found == nil || !slices.Contains(names, found[1]) {
			r.t.Fatal(err)
		}
		result.refused[found[1]] = errors.New(out[strings.Index(out, found[0]):])
		names = slices.DeleteFunc(names, func(name string) bool { return name == found[1] })
	}
	return result
}

// succeeded judges the outcome of a restore or rollback. backup.md: a gap is "a period to which the stream cannot be
// restored".
func (o *origin) succeeded(kind string, err error) bool {
	if err != nil && inGap.MatchString(err.Error()) {
		tally.note("not compared, because it is in a gap: " + kind)
	} else if err != nil {
		o.fail(kind, err)
	}
	return err == nil
}

func (r *round) restoreTo(m *moment) restored {
	var names []string
	for o := range m.origins {
		names = append(names, o.name)
	}
	for f := range m.copies {
		if f.account == r.hub.app {
			names = append(names, f.name)
		}
	}
	return r.restoreBuckets(names, continuous, "--to-time", m.time.Format(time.RFC3339Nano))
}

func (r *round) compareRestore(kind string, result restored, m *moment) {
	each(r.origins, func(o *origin) error {
		want := m.origins[o]
		if want == nil || !o.succeeded(kind, result.refused[o.name]) {
			return nil
		}
		if _, ok := o.compare(kind, bucket{result.account, o.name}, want, want.identical); !ok {
			return nil // Its followers would repeat the difference.
		}
		for _, f := range []*follower{o.mirror, o.source} {
			if m.copies[f] != nil && o.succeeded("restored "+f.kind, result.refused[f.name]) {
				o.logf("compare the %s of %s", kind, f.name)
				o.compareRestoredFollower(f, result.account, m)
			}
		}
		return nil
	})
}

// compareRestoredFollower checks a mirror or source that was restored beside its restored origin.
func (o *origin) compareRestoredFollower(f *follower, into *account, m *moment) {
	kind, copied, want := "restored "+f.kind, bucket{into, f.name}, m.origins[o]
	if f.kind != kindSource {
		o.compare(kind, copied, want, want.mirrored)
		return
	}
	want = new(*want)
	want.restored = true
	o.compare(kind, copied, want, want.continued(m.copies[f]))
	if n, err := copied.leasedKeys(); err != nil {
		o.fail(kind, err)
	} else if n > 0 {
		o.fail(kind, fmt.Errorf("it will delete %d keys whose leases are renewed in its origin", n))
	}
}

// archive runs "kv backup" for the origin, and for one of its followers. It may refuse a mirror.
func (o *origin) archive() error {
	if _, err := o.account.cleat("kv", "backup", o.name, o.name); err != nil {
		return err
	}
	f := oneOf(o.random, o.mirror, o.source)
	out, err := o.account.cleat("kv", "backup", f.name, f.name)
	if f == o.mirror && strings.Contains(out, "is a mirror") {
		return nil
	}
	o.archived = f
	return err
}

// restoreEach compares the restores that take one bucket at a time.
func (r *round) restoreEach(m *moment) {
	into := r.hub.spareAccount()
	each(r.origins, func(o *origin) error {
		want := m.origins[o]
		matches := func(kind, name string, err error) (ok bool) {
			if o.succeeded(kind, err) {
				_, ok = o.compare(kind, bucket{into, name}, want, want.identical)
			}
			return ok
		}
		renamed := o.name + "-under-a-longer-name"
		_, errRenamed := into.cleat("backup", "restore", oneOf(o.random, single, continuous), "--bucket", o.name, "--as", renamed)
		_, errArchive := into.cleat("kv", "restore", o.name)
		matches("restore under another name", renamed, errRenamed)
		if f := o.archived; matches("kv restore", o.name, errArchive) && m.copies[f] != nil {
			_, err := into.cleat("kv", "restore", f.name)
			if o.succeeded("kv restore of a "+f.kind, err) {
				o.logf("compare the kv restore of %s", f.name)
				o.compareRestoredFollower(f, into, m)
			}
		}
		return nil
	})
}

// restorePromoted compares the promoted mirrors with their own restores.
func (r *round) restorePromoted() {
	const kind = "restore of a promoted mirror"
	promoted := slices.DeleteFunc(slices.Clone(r.origins), func(o *origin) bool { return !o.mirror.promoted })
	var names []string
	for _, o := range promoted {
		names = append(names, o.mirror.name)
	}
	since := time.Now()
	r.awaitBackup()
	result := r.restoreBuckets(names, continuous)
	each(promoted, func(o *origin) error {
		want := &oracle{pause: pause{since: since}}
		err := eventually(func() (err error) {
			want.reading, err = o.mirror.readSettled()
			return err
		})
		if err == nil && o.succeeded(kind, result.refused[o.mirror.name]) {
			o.compare(kind, bucket{result.account, o.mirror.name}, want, want.identical)
		}
		return err
	})
}

// rollBack returns the origin to an earlier moment of the continuous backup.
func (o *origin) rollBack(m *moment) error {
	const kind = "rollback from a backup"
	want := m.origins[o]
	if want == nil {
		return nil
	}
	before, err := o.settle()
	if err != nil {
		return err
	}
	began := time.Now()
	args := []string{"kv", "rollback", o.name, ">", "--from-backup", continuous, "--to", m.time.Format(time.RFC3339Nano), "--force"}
	out, err := o.account.cleat(args...)
	if err != nil && (strings.Contains(out, "exceed") || strings.Contains(out, "has evicted")) { // buckets.md: "Raise the limit first".
		o.logf("%v", err)
		o.MaxBytes, o.MaxValue = 0, 0
		if err := o.reconfigure(o.configure); err != nil {
			return err
		}
		if before, err = o.settle(); err != nil {
			return err
		}
		out, err = o.account.cleat(args...)
	}
	o.logf("%v: %s", args, out)
	// undo.md: "A rollback fails if its filter matches no key, or if it skips every key that differs."
	if strings.Contains(out, "every key that differs was skipped") || strings.Contains(out, "no key") || o.succeeded(kind, err) {
		o.compare(kind, o.bucket, want, want.rolledBack(before, began, out))
	}
	return nil
}
