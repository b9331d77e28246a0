package grant

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
)

// A JWT carries each grant as a tag:
//
//	cleat.kv:allow:read+write:shop:cart.>+orders.*
//	cleat.kv:deny:read:shop:secret
//	cleat.kv:allow:read:config
//
// Lists are joined with "+" because nsc splits tags at commas. The JWT library lowercases tags, so an uppercase letter in
// a bucket or key is percent-encoded.
const tagPrefix = "cleat.kv:"

// FromTags returns the grants among a JWT's tags, or nil if there are none.
func FromTags(tags []string) (l List, err error) {
	for _, tag := range tags {
		text, ok := strings.CutPrefix(tag, tagPrefix)
		if !ok {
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
		g.Allow, g.Deny = 0, g.Allow
	}
	if g.Bucket = fields[2]; len(fields) == 4 {
		g.Keys = strings.Split(fields[3], "+")
	}
	return g, g.Check()
}
