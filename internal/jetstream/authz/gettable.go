package authz

import (
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth/grant"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// gettableBytesMax keeps a reply small for a user with very many permissions, who then gets no hint.
const gettableBytesMax = 4 << 10

// GettableHeader returns the reply header for a request with api.HeaderGettable, and otherwise nil.
func (c *Sender) GettableHeader(r *Request) []byte {
	if r.header(api.HeaderGettable) == "" || !kv.ValidBucket(r.bucket) {
		return nil
	}
	scope := string(c.gettable(r.bucket).Scope())
	if len(scope) > gettableBytesMax {
		return nil
	}
	return header.Add(nil, api.HeaderGettable, scope)
}

// gettable returns the subjects of a bucket that the sender may read with a direct get.
func (c *Sender) gettable(bucket string) (keys subject.Selection) {
	switch {
	case !c.Restricted():
		return subject.Selection{Allow: []string{">"}}
	case c.grants != nil:
		return c.keys(grant.Read, bucket)
	}
	gets := directPrefix + kv.StreamName(bucket) + "."
	listed := c.listedWithin(gets + ">")
	for _, pattern := range listed.Allow {
		keys.Allow = append(keys.Allow, strings.TrimPrefix(pattern, gets))
	}
	for _, pattern := range listed.Deny {
		keys.Deny = append(keys.Deny, strings.TrimPrefix(pattern, gets))
	}
	return keys
}
