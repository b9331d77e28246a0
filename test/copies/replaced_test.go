package copies

import (
	"fmt"
	"testing"
	"time"
)

// TestRestoredOrigins replaces buckets by their backups. The hub's followers and readers have missed nothing, while the
// edge was offline.
func TestRestoredOrigins(t *testing.T) {
	eachSeed(t, func(t *testing.T, seed int) {
		r := &round{t: t, hub: startHub(t)}
		r.edge = startEdge(t, r.hub, ampleQuota)
		r.origins = newOrigins(r.hub.app, seed, false)
		each(r.origins, (*origin).create)
		each(r.origins, func(o *origin) error { return o.addFollowers(r.edge.app) })
		each(r.origins, (*origin).addLaggingSource)
		each(r.origins, func(o *origin) error { return o.work(20, 0) })
		each(r.origins, (*origin).startDeadlines)
		each(r.origins, (*origin).awaitFollowers)
		r.edge.disconnect(t, false)
		each(r.origins, (*origin).workWithoutEdge)

		_, err := r.hub.app.cleat("backup", "create", single)
		must(t, err)
		each(r.origins, func(o *origin) error { return o.account.call(apiRequest("STREAM.DELETE."+o.stream(), nil), nil) })
		_, err = r.hub.app.cleat("backup", "restore", single, "--skip-existing")
		must(t, err)
		each(r.origins, func(o *origin) error { return o.work(5, 0) })
		r.edge.reconnect(t)
		each(r.origins, (*origin).compareAfterRestore)
	})
}

func (o *origin) laggingSource() bucket { return bucket{o.remote.account, o.name + "-lagging"} }

func (o *origin) addLaggingSource() error {
	b := o.laggingSource()
	subjects := "$KV." + b.name + ".>"
	source := object{"name": o.stream(), "external": object{"api": "$JS.hub.API"},
		"subject_transforms": []object{{"src": o.subject(">"), "dest": subjects}}}
	return b.account.call(apiRequest("STREAM.CREATE."+b.stream(), object{"name": b.stream(), "subjects": []string{subjects},
		"max_msgs_per_subject": 1, "allow_rollup_hdrs": true, "sources": []object{source}}), nil)
}

// workWithoutEdge returns when the origin has settled, and the hub's followers and readers are current.
func (o *origin) workWithoutEdge() error {
	o.remote.ended = true
	defer func() { o.remote.ended = false }()
	if err := o.work(20, 0); err != nil {
		return err
	}
	want, err := o.settle()
	if err != nil {
		return err
	}
	o.compareReaders(want)
	return o.awaitFollowers()
}

func (o *origin) compareAfterRestore() error {
	want, err := o.settle()
	if err != nil {
		return err
	}
	if err := o.awaitFollowers(); err != nil {
		return err
	}
	current := func(_ string, want, got key) error { return sameValue(want, got) }
	for f, accepts := range map[*follower]rule{o.mirror: current, o.source: want.sourced} {
		kind := f.kind + " of a restored origin"
		// A source stops copying while it is at its size limit. If the origin's newest revisions expire during that time,
		// the source never stores them, and may report them as a gap after the restore.
		complete := f.kind != kindSource || !f.unlimited
		if got, ok := o.compare(kind, f.bucket, want, accepts); ok && complete && !got.link().Missed.Time.IsZero() {
			o.fail(kind, fmt.Errorf("it was current, but reports a gap at %s", got.link().Missed.Time.Format(time.RFC3339)))
		}
	}
	want.restored = true
	o.compare("lagging mirror of a restored origin", o.remote.bucket, want, current)
	o.compare("lagging source of a restored origin", o.laggingSource(), want, want.sourced)
	o.compareReaders(want)
	// An HTTP watch must be reset if keys may have gone without a marker during the restore.
	silent := o.evicts() || ((o.TTL > 0 || o.KeyTTLs) && o.MarkerTTL == 0)
	if r := o.readers; r.bucket == o.bucket && (r.command.noticeCount() > 0 || (r.http.noticeCount() > 0 && !silent)) {
		o.fail("watches of a restored origin", fmt.Errorf("they were current, but kv watch had %d notices, and the HTTP watch %d",
			r.command.noticeCount(), r.http.noticeCount()))
	}
	return nil
}
