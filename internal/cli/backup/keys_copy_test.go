package backup

import "testing"

// A purge of the stream issues no revision, so only its event shows that the full copy is outdated.
func TestPurgeAfterTheFullCopyCountsAsAChange(t *testing.T) {
	r := newRig(t)
	must(r.bucket("B", 1).PutString(r.ctx, "k", "v"))
	r.create()
	before := r.now()
	r.ok(must(r.js.Stream(r.ctx, "KV_B")).Purge(r.ctx))
	r.expectKeys(KeysQuery{Time: before}, map[string]string{"k": "v"})
	_, err := r.keys(KeysQuery{Time: r.now()})
	r.fails(err, "no continuous backup covers")
}
