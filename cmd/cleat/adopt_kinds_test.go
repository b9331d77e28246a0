package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/wait"
)

// TestAdoptKinds migrates one stream of each special kind to cleat and back, and checks that the notes of "adopt check"
// about it are accurate.
func TestAdoptKinds(t *testing.T) {
	k := newKilling(t, 1)
	ctx := t.Context()
	put := func(js jetstream.JetStream, subject, value string, header ...string) {
		t.Helper()
		m := nats.NewMsg(subject)
		m.Data = []byte(value)
		if len(header) > 0 {
			m.Header.Set(header[0], header[1])
		}
		if _, err := js.PublishMsg(ctx, m, jetstream.WithRetryAttempts(0)); err != nil {
			t.Fatalf("%s: %v", subject, err)
		}
	}
	for _, c := range []jetstream.StreamConfig{
		{Name: "ORIGIN", Subjects: []string{"o.>"}, MaxMsgsPerSubject: 1},
		{Name: "MIRROR", Mirror: &jetstream.StreamSource{Name: "ORIGIN"}},
		{Name: "SOURCED", Sources: []*jetstream.StreamSource{{Name: "ORIGIN"}}},
		{Name: "UNUSED", Subjects: []string{"unused"}},
		{Name: "SEALED", Subjects: []string{"sealed"}},
		{Name: "COUNTER", Subjects: []string{"count.>"}, AllowMsgCounter: true, AllowDirect: true},
		{Name: "FIRST", Subjects: []string{"first.>"}, Discard: jetstream.DiscardNew, DiscardNewPerSubject: true, MaxMsgsPerSubject: 1},
		{Name: "IDS", Subjects: []string{"ids"}, Duplicates: 200 * time.Millisecond},
	} {
		if _, err := k.from.CreateStream(ctx, c); err != nil {
			t.Fatal(err)
		}
	}
	for n := range 4 {
		put(k.from, fmt.Sprint("o.", n), "v")
	}
	put(k.from, "sealed", "v")
	put(k.from, "first.a", "v")
	put(k.from, "count.a", "", "Nats-Incr", "5")
	sealed, err := k.from.Stream(ctx, "SEALED")
	if err != nil {
		t.Fatal(err)
	}
	c := sealed.CachedInfo().Config
	c.Sealed = true
	if _, err := k.from.UpdateStream(ctx, c); err != nil {
		t.Fatal(err)
	}
	until := time.Now().Add(time.Hour).Truncate(time.Second).UTC()
	paused := jetstream.ConsumerConfig{Durable: "paused", AckPolicy: jetstream.AckExplicitPolicy, PauseUntil: &until}
	if _, err := k.from.CreateConsumer(ctx, "IDS", paused); err != nil {
		t.Fatal(err)
	}
	k.await(k.from, "SOURCED", 4)
	k.await(k.from, "MIRROR", 4)

	var seen []adoptRecord
	runAdopt(t, &seen, "check", k.old.URL(), k.new.URL())
	for _, r := range seen {
		if r.Obstacle != "" || (len(r.Notes) > 0) != (r.Stream == "MIRROR" || r.Stream == "SOURCED") {
			t.Errorf("%+v", r)
		}
	}
	runAdopt(t, nil, "follow", k.old.URL(), k.new.URL(), "--once")
	runAdopt(t, nil, "switch", k.old.URL(), k.new.URL(), "--force")

	for _, messages := range []uint64{5, 6} { // The first is copied before the second replaces it.
		put(k.to, "o.4", "v")
		k.await(k.to, "MIRROR", messages)
		k.await(k.to, "SOURCED", messages) // Messages that the old server had copied must not be copied again.
	}
	put(k.to, "count.a", "", "Nats-Incr", "2")
	for range 2 {
		put(k.to, "ids", "v", nats.MsgIdHdr, "same")
		time.Sleep(300 * time.Millisecond)
	}
	first, err := k.to.Stream(ctx, "FIRST")
	if err != nil {
		t.Fatal(err)
	}
	if err := first.DeleteMsg(ctx, 1); err != nil {
		t.Fatal(err)
	}
	put(k.to, "first.a", "w")
	consumer, err := k.to.Consumer(ctx, "IDS", "paused")
	if err != nil {
		t.Fatal(err)
	}
	if p := consumer.CachedInfo().Config.PauseUntil; p == nil || !p.Equal(until) {
		t.Errorf("a consumer that was paused until %v is so until %v", until, p)
	}

	out, err := adoptCLI(t, "back", k.old.URL(), k.new.URL(), "--force").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "7 of 8 streams were rolled back") || !strings.Contains(string(out), "nats stream rm SOURCED --server "+k.new.URL()) {
		t.Fatalf("%v: %s", err, out)
	}
	if err := k.to.DeleteStream(ctx, "SOURCED"); err != nil {
		t.Fatal(err)
	}
	runAdopt(t, nil, "back", k.old.URL(), k.new.URL(), "--force")
	for _, name := range []string{"ORIGIN", "UNUSED", "SEALED", "COUNTER", "FIRST", "IDS"} {
		if diff := differing(dumpStream(t, k.from, name, false), dumpStream(t, k.to, name, false)); diff != "" {
			t.Errorf("%s has on the old side (-) and on the new one (+)\n%s", name, diff)
		}
	}
	put(k.from, "o.5", "v")
	k.await(k.from, "MIRROR", 6)
	k.await(k.from, "SOURCED", 6)
	if consumer, err = k.from.Consumer(ctx, "IDS", "paused"); err != nil {
		t.Fatal(err)
	}
	if p := consumer.CachedInfo().Config.PauseUntil; p == nil || !p.Equal(until) {
		t.Errorf("a consumer that was paused until %v came back as one that is so until %v", until, p)
	}
}

// await waits until a stream that copies has the given number of messages, and then a while to see that there are no more.
func (k *killing) await(js jetstream.JetStream, name string, messages uint64) {
	k.t.Helper()
	count := func() uint64 {
		s, err := js.Stream(k.t.Context(), name)
		if err != nil {
			k.t.Fatal(err)
		}
		return s.CachedInfo().State.Msgs
	}
	wait.True(k.t, "the messages of "+name, func() bool { return count() >= messages })
	time.Sleep(100 * time.Millisecond)
	if n := count(); n != messages {
		k.t.Fatalf("%s has %d messages, want %d:\n%s", name, n, messages, dumpStream(k.t, js, name, false))
	}
}

// TestAdoptSwitchAgain interrupts a rollback after cleat has stopped accepting writes, and then switches to cleat
// again.
func TestAdoptSwitchAgain(t *testing.T) {
	// As the user "stuck", a rollback cannot get past the fence, however late the kill comes.
	dir := t.TempDir()
	writeConfig(t, filepath.Join(dir, "f.conf"), `host: 127.0.0.1, jetstream { store_dir: data }, no_auth_user: free
		authorization { users [ { user: free, password: p }, { user: stuck, password: p, permissions { publish { deny: "cleat_adopt.>" } } } ] }`)
	oldURL, newURL := startNATS(t, 1), startProcess(t, dir, "-c", "f.conf").ports.Nats[0]
	from, to := connectTo(t, oldURL), connectTo(t, newURL)
	if _, err := from.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"}); err != nil {
		t.Fatal(err)
	}
	runAdopt(t, nil, "switch", oldURL, newURL, "--force")
	put := func() error {
		_, err := to.Publish(t.Context(), "$KV.B.k", nil, jetstream.WithRetryAttempts(0))
		return err
	}
	if err := put(); err != nil {
		t.Fatal(err)
	}
	fenced, err := to.Conn().SubscribeSync("$JS.API.STREAM.UPDATE.KV_B")
	if err == nil {
		err = to.Conn().Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	back := adoptCLI(t, "back", oldURL, newURL, "--force", "--user", "stuck", "--password", "p")
	if err := back.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := fenced.NextMsg(startTimeout); err != nil {
		t.Fatal(err)
	}
	_ = back.Process.Kill()
	_ = back.Wait()
	for deadline := time.Now().Add(startTimeout); put() == nil; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("cleat takes writes behind its fence")
		}
	}
	runAdopt(t, nil, "switch", oldURL, newURL, "--force")
	if err := put(); err != nil {
		t.Errorf("cleat took over and takes no writes: %v", err)
	}
	runAdopt(t, nil, "back", oldURL, newURL, "--force")
	if a, b := dumpStream(t, from, "KV_B", false), dumpStream(t, to, "KV_B", false); a != b {
		t.Errorf("the old side has\n%s\nand the new one\n%s", a, b)
	}
}

// TestAdoptBackMissing deletes a migrated stream on the old server. The rollback must name that stream and roll back
// nothing.
func TestAdoptBackMissing(t *testing.T) {
	k := newKilling(t, 1)
	for _, name := range []string{"B", "C"} {
		if _, err := k.from.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: name}); err != nil {
			t.Fatal(err)
		}
	}
	runAdopt(t, nil, "switch", k.old.URL(), k.new.URL(), "--force")
	if err := k.from.DeleteKeyValue(t.Context(), "B"); err != nil {
		t.Fatal(err)
	}
	for _, names := range [][]string{nil, {"B"}, {"C", "KV_B"}} {
		out, err := adoptCLI(t, "back", k.old.URL(), k.new.URL(), append([]string{"--force"}, names...)...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "no longer has KV_B") || !strings.Contains(string(out), "nats stream backup KV_B DIR --server "+k.new.URL()) {
			t.Errorf("back %v: %v\n%s", names, err, out)
		}
	}
	if _, err := k.to.Publish(t.Context(), "$KV.C.k", nil, jetstream.WithRetryAttempts(0)); err != nil {
		t.Errorf("cleat takes no writes, and nothing was given back: %v", err)
	}
	runAdopt(t, nil, "back", k.old.URL(), k.new.URL(), "--force", "C")
}
