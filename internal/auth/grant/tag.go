package grant

import (
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
)

// A JWT carries each grant as a tag:
//
//	cleat.kv:allow:read+write:shop:cart.>+orders.*
//	cleat.kv:deny:read:shop:secret
//	cleat.kv:allow:read:config
//
// Lists are joined with "+" because nsc splits tags at commas. The JWT library lowercases tags, so an uppercase letter in
// a bucket or key is percent-encoded. A denial ignores case, because it would otherwise protect nothing if its author did
// not know that.
const tagPrefix = "cleat.kv:"

// nearGrant matches a tag that was probably meant as a grant. Ignoring it could leave the user unrestricted.
var nearGrant = regexp.MustCompile(`(?i)^\W*(` + strings.Join([]string{
	`cleat\.kv([^\w-]|$)`,                                         // a wrong separator or case
	`cleat[\W_]*(kv\w?[\W_]*)?(allow|deny)([\W_]|$)`,              // a wrong prefix
	`cleat[\W_]*kv[\W_]+(read|write|admin)[:+]`,                   // that, and no verdict
	`[cleat]*[\W_]?[kv]{1,2}\W(allow|deny)\W(read|write|admin)\b`, // a misspelled or missing "cleat"
}, "|") + `)`)

// FromTags returns the grants among a JWT's tags, or nil if there are none.
func FromTags(tags []string) (l List, err error) {
	for _, tag := range tags {
		text, ok := strings.CutPrefix(tag, tagPrefix)
		if !ok && nearGrant.MatchString(tag) {
			return nil, fmt.Errorf("tag %q: a grant must begin with %q", tag, tagPrefix)
		} else if !ok {
			continue
		}
		g, err := parseTag(text)
		if err != nil {
			return nil, fmt.Errorf("tag %q: %w", tag, err)
		}
		l = append(l, g)
	}
	return l, nil
}

func parseTag(text string) (g Grant, err error) {
	if text, err = url.PathUnescape(text); err != nil {
		return g, err
	}
	fields := strings.Split(text, ":")
	if len(fields) < 3 || len(fields) > 4 || fields[0] != "allow" && fields[0] != "deny" {
		return g, errors.New("expected " + tagPrefix + "allow:ACTIONS:BUCKET[:KEYS], or deny in place of allow")
	}
	for name := range strings.SplitSeq(fields[1], "+") {
		action, err := ParseAction(name)
		if err != nil {
			return g, err
		}
		g.Allow |= action
	}
	if fields[0] == "deny" {
		g.Allow, g.Deny, g.AnyCase = 0, g.Allow, true
	}
	g.Bucket = fields[2]
	if len(fields) == 4 {
		g.Keys = strings.Split(fields[3], "+")
	}
	return g, g.Check()
}
