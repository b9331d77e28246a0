package compat

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
)

// This file has the row of deletes by filter in the admission table.

func init() {
	const (
		name      = "delete by filter"
		onlyMarks = "A delete by filter stores only delete markers, which have no value."
	)
	exempt := exemptions(ofBatches, guardPayload, onlyMarks, guardMessageSize, onlyMarks)
	for limit, storage := range map[string]string{"max_file": "file", "max_mem": "memory"} {
		for guard, config := range map[string]string{
			"account ": "accounts { A { users: [{user: a, password: a}], jetstream { %s: 100KB } } }\nno_auth_user: a",
			"server ":  "jetstream { %s: 100KB }",
		} {
			admissionCell(name, guard+limit, func(t *testing.T) { testDeleteByFilterOverQuota(t, fmt.Sprintf(config, limit), storage) })
		}
	}
	waysIn = append(waysIn, &wayIn{name: name, covers: []string{"KindDeleteKeys"}, exempt: exempt})
	admissionCell(name, guardDisabled, testDeleteByFilterWithoutJetStream)
	admissionCell(name, guardPublish, testDeleteByFilterPermission)
	admissionCell(name, "max_bytes", testDeleteByFilterInFullBucket)
}

const deleteFromT = api.DeleteKeysSubject + "KV_t.$KV.t."

// testDeleteByFilterPermission deletes as a user who may not write the key "bad", by each way that has its own rules.
func testDeleteByFilterPermission(t *testing.T) {
	site := newGuardSite(t, &admissionGuard{denyPublish: []string{"$KV.t.bad"}})
	for i, w := range waysIn {
		if !slices.Contains([]string{"client", "leaf", "import", "mapping"}, w.name) {
			continue
		}
		c := site.cell(t, i)
		for _, key := range []string{"bad", "good.1"} {
			equal(t, "put of "+key, succeeds(c.admin, "$KV.t."+key, 1), true)
		}
		eventually(t, w.name+": an allowed filter is deleted", func() bool { return c.call(deleteFromT+"good.*", struct{}{}) })
		equal(t, w.name+": delete of a denied key", c.call(deleteFromT+">", struct{}{}), false)
		page, err := c.admin.Request("$JS.API."+api.RangeSubject+"KV_t.$KV.t.>", nil, wait)
		must(t, err)
		if keys := string(page.Data); !strings.Contains(keys, `"bad"`) || strings.Contains(keys, "good") {
			t.Errorf("%s: the remaining keys are %s", w.name, keys)
		}
	}
}

// testDeleteByFilterOverQuota deletes in full storage, which accepts only small markers.
func testDeleteByFilterOverQuota(t *testing.T, config, storage string) {
	nc := process.New(t, config).Connect(t)
	eventually(t, "the bucket is created", func() bool {
		return succeeds(nc, "$JS.API.STREAM.CREATE.KV_t", map[string]any{"name": "KV_t", "subjects": []string{"$KV.t.>"}, "storage": storage})
	})
	keys := 0
	for ; keys < 2000 && succeeds(nc, fmt.Sprint("$KV.t.k", keys), strings.Repeat("v", 500)); keys++ {
	}
	equal(t, "the storage is full", keys > 0 && keys < 2000, true)
	request := "$JS.API." + deleteFromT + ">"
	equal(t, "delete with a long message", succeeds(nc, request, api.DeleteKeysRequest{Message: strings.Repeat("m", api.MessageBytesMax)}), false)
	equal(t, "delete with a short message", succeeds(nc, request, api.DeleteKeysRequest{Message: "short"}), true)
}

func testDeleteByFilterWithoutJetStream(t *testing.T) {
	s := process.New(t, "accounts { A { jetstream: enabled, users: [{user: a, password: a}] } }\nno_auth_user: a")
	nc := s.Connect(t)
	createBucketT(t, nc)
	equal(t, "put", succeeds(nc, "$KV.t.k", 1), true)
	reconfigure(t, s, "A { jetstream: enabled,", "A {")
	equal(t, "delete", succeeds(nc, "$JS.API."+deleteFromT+">", struct{}{}), false)
	reconfigure(t, s, "A {", "A { jetstream: enabled,")
	equal(t, "a marker is stored", succeeds(nc, "$JS.API.STREAM.MSG.GET.KV_t", map[string]any{"seq": 2}), false)
}

func testDeleteByFilterInFullBucket(t *testing.T) {
	p, _ := newHTTPPort(t, "", "")
	nc := p.connect(t, login{})
	eventually(t, "the bucket is created", func() bool {
		return succeeds(nc, "$JS.API.STREAM.CREATE.KV_t",
			map[string]any{"name": "KV_t", "subjects": []string{"$KV.t.>"}, "max_msgs_per_subject": 2, "max_bytes": 100, "discard": "new"})
	})
	for i := range 2 {
		equal(t, "put", succeeds(nc, fmt.Sprint("$KV.t.k", i), 1), true)
	}
	equal(t, "delete whose markers do not fit", succeeds(nc, "$JS.API."+deleteFromT+">", struct{}{}), false)
}

// A listing needs either the range request or a consumer.
func TestSecurityHTTPListingWithEitherPermission(t *testing.T) {
	t.Parallel()
	p, u := newHTTPPort(t, "", `accounts { A { jetstream: enabled, users: [{user: admin, password: pw},
		{user: ranges, password: pw, permissions: {publish: ["$JS.API.STREAM.INFO.KV_t", "$JS.API.CLEAT.RANGE.KV_t.>"]}},
		{user: watcher, password: pw, permissions: {publish: ["$JS.API.STREAM.INFO.KV_t", "$JS.API.CONSUMER.>"]}},
		{user: neither, password: pw, permissions: {publish: ["$JS.API.STREAM.INFO.KV_t"]}}] } }`)
	createBucketT(t, p.connect(t, login{user: "admin", password: "pw"}))
	for user, want := range map[string]int{"ranges": http.StatusOK, "watcher": http.StatusOK, "neither": http.StatusForbidden} {
		u.login = login{user: user, password: "pw"}
		equal(t, "listing as "+user, u.do(http.MethodGet, "", nil).StatusCode, want)
	}
}

// A stream purge must work when the quota is used up, so it can leave only one small marker for each value.
func TestSecurityAuditedPurgeOverQuota(t *testing.T) {
	t.Parallel()
	s, ctx := process.New(t, "jetstream { max_file: 100KB }"), testContext(t)
	js := connectJS(t, s, nats.Name(strings.Repeat("n", 2000)))
	kv, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "t", Metadata: map[string]string{"cleat.audit": "true"}})
	must(t, err)
	for i := 0; i < 200 && err == nil; i++ {
		_, err = kv.Put(ctx, fmt.Sprint("k", i), make([]byte, 2000))
	}
	wantText(t, err, "insufficient resources")
	st, err := js.Stream(ctx, "KV_t")
	must(t, err)
	before := st.CachedInfo().State.LastSeq
	must(t, st.Purge(ctx, jetstream.WithPurgeSubject("$KV.t.k0")))
	marker, err := st.GetLastMsgForSubject(ctx, "$KV.t.k0")
	must(t, err)
	equal(t, "the marker is small", len(marker.Header.Get(api.HeaderWriter)) < 512, true)
	for _, key := range []string{"k0", "k0", "absent"} {
		must(t, st.Purge(ctx, jetstream.WithPurgeSubject("$KV.t."+key)))
	}
	info, err := st.Info(ctx)
	must(t, err)
	equal(t, "markers stored", info.State.LastSeq-before, 1)
}
