package authz

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
)

// DeniedInOtherDomain reports whether a message to a bucket in another JetStream domain acts on keys that the sender
// may not write or read. The sender's server has to check this, because the other domain knows only the permissions of
// the leaf connection. Subject mappings have already removed the local domain from subj, so any domain in it is another
// one.
func DeniedInOtherDomain(p *auth.Permissions, subj string, header []byte) bool {
	rest, ok := strings.CutPrefix(subj, "$JS.")
	if !ok {
		return false
	}
	domain, rest, _ := strings.Cut(rest, ".")
	if strings.HasPrefix(rest, "API.CLEAT.") {
		return keysDeniedInDomain(p, "$JS."+domain+".API.", subj)
	}
	if rest, ok = strings.CutPrefix(rest, "API.$KV."); !ok {
		return false
	}
	h := stream.ParseHeader(header)
	if !h.RollsUpAll() && h.Schedule == nil {
		return false
	}
	bucket, _, _ := strings.Cut(rest, ".")
	may := func(there string) bool { return p.CanPublish("$JS." + domain + ".API." + there) }
	if h.RollsUpAll() && !may(kv.Subject(bucket, ">")) {
		return true
	}
	s := h.Schedule
	return s != nil && (s.Target != "" && !may(s.Target) || s.Scheduler != "" && !may(s.Scheduler) ||
		s.Source != "" && !slices.ContainsFunc(readRequests(kv.StreamName(bucket), s.Source, false), may))
}

// keysDeniedInDomain reports whether the sender lacks the permissions for a request about many keys in
// another JetStream domain. The check must run here, because that domain's servers know only the permissions of the leaf
// connection. prefix is that domain's API prefix.
func keysDeniedInDomain(p *auth.Permissions, prefix, subj string) bool {
	for _, read := range []string{api.RangeSubject, api.ReadAtSubject} {
		if rest, ok := strings.CutPrefix(subj, prefix+read); ok {
			return p.DeniesPublish(prefix + strings.TrimPrefix(directPrefix, apiPrefix) + rest)
		}
	}
	rest, ok := strings.CutPrefix(subj, prefix+api.DeleteKeysSubject)
	_, filter, _ := strings.Cut(rest, ".")
	return ok && !p.CanPublish(prefix+filter)
}
