package stream

import (
	"strings"

	"github.com/cleatkv/cleat/internal/api"
)

// Promotes reports whether the configuration next turns a bucket's mirror into an ordinary bucket; see Configure.Jump.
func (s *Stream) Promotes(next *api.StreamConfig) bool {
	current := s.Config()
	return current != nil && current.Mirror != nil && next.Mirror == nil && strings.HasPrefix(next.Name, "KV_")
}

// jump starts the history that begins with c, or only advances the revision of a mirror that c promotes. It is applied
// in the same log entry that makes the bucket writable, so no write can get a revision that the origin may have issued.
func (a *apply) jump(c *Configure) error {
	if c.Branch != nil && (a.set == nil || a.set.Config.Mirror != nil && c.Config.Mirror == nil) {
		return a.branch(c.Branch)
	}
	if c.Jump == 0 || a.set == nil || a.set.Config.Mirror == nil {
		return nil
	}
	last := a.tx.State().LastSeq
	if last >= api.FirstSeqMax {
		return nil
	}
	return a.skipUnissued(last + c.Jump)
}
