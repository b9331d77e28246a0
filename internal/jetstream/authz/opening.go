package authz

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// EntriesBeyondGrants returns the entries of a user's allow list for publishing that permit more in some bucket than the
// user's grants do.
func EntriesBeyondGrants(r *auth.Rules) []string {
	if r == nil || r.Grants == nil || r.Exclusive {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(r.Publish.Allow), func(entry string) bool {
		exceeds := func(prefix string, list ...kind) bool {
			return slices.ContainsFunc(list, func(k kind) bool { return k.exceedsGrants(r, entry, prefix) })
		}
		write := kind{subject: "$KV.*.>", byBucket: true, action: grant.Write}
		inDomain := !slices.Contains([]string{"API", "ACK", "FC", "EVENT", "SNAPSHOT"}, subject.Token(entry, 2))
		return !(exceeds("", write) || exceeds(api.Prefix, kinds...) || exceeds("$JS.", transfers...) ||
			inDomain && (exceeds("$JS.*.API.", write) || exceeds("$JS.*.API.", kinds...)))
	})
}

// exceedsGrants reports whether an allow entry permits a request of this kind that the grants do not.
func (k *kind) exceedsGrants(r *auth.Rules, entry, prefix string) bool {
	before, _, named := strings.Cut(k.subject, "*")
	both, ok := subject.Intersect(entry, prefix+k.subject)
	if !ok || !named || k.extent > open || (subject.Selection{Allow: []string{both}, Deny: r.Publish.Deny}).Empty() {
		return false
	}
	bucket := subject.Token(both, subject.CountTokens(prefix+before))
	if bucket == "*" {
		bucket = "any-other-bucket"
	} else if !k.byBucket {
		if bucket, ok = kv.BucketName(bucket); !ok {
			return false
		}
	}
	filter := ">"
	if at := strings.Index(both, "$KV."); at >= 0 {
		filter = both[at:]
	}
	action := k.action & -k.action // the first, if several permit the request
	if action == 0 {
		action = grant.Read // The stream info can list keys.
	}
	keys := r.Grants.Keys(action, bucket)
	return !subject.Selection{Allow: slices.Concat(keys.Allow, keys.Deny)}.Covers(filter)
}
