// Package grant defines permissions by bucket and key: their meaning, their validation and their form in JWT tags.
// Package jetstream/authz applies them to requests.
package grant

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Action is a set of operations on a bucket. No action implies another.
type Action uint8

const (
	Read  Action = 1 << iota // get, history, list, watch, ranges and past reads
	Write                    // put, delete, purge, transactions, leases and locks
	Admin                    // create, change and delete the bucket
)

var actionNames = [...]string{"read", "write", "admin"}

// ParseAction returns the action with the given name.
func ParseAction(name string) (Action, error) {
	i := slices.Index(actionNames[:], name)
	if i < 0 {
		return 0, fmt.Errorf("unknown action %q; use read, write or admin", name)
	}
	return 1 << i, nil
}

// Names returns the names of the actions in the set.
func (a Action) Names() (names []string) {
	for i, name := range actionNames {
		if a&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return names
}

func (a Action) String() string { return strings.Join(a.Names(), " or ") }

// Grant allows or denies actions on keys. The JSON keys are part of the protocol between servers.
type Grant struct {
	Bucket string   `json:"bucket"`         // a name, in which * stands for any characters
	Keys   []string `json:"keys,omitempty"` // key filters; empty means all keys
	Allow  Action   `json:"allow,omitempty"`
	Deny   Action   `json:"deny,omitempty"`

	// AnyCase makes a denial match buckets and keys without regard to case. A grant with it allows nothing.
	AnyCase bool `json:"any_case,omitempty"`
}

// Check returns an error if the grant is malformed.
func (g *Grant) Check() error {
	switch {
	case g.Bucket == "":
		return errors.New("a grant needs a bucket")
	case g.Allow|g.Deny == 0:
		return errors.New("a grant needs an action in allow or deny")
	}
	if err := CheckBucket(g.Bucket); err != nil {
		return err
	}
	for _, filter := range g.Keys {
		if err := CheckKeys(filter); err != nil {
			return err
		}
	}
	return nil
}

// CheckBucket returns an error if a bucket pattern is malformed.
func CheckBucket(pattern string) error {
	if !kv.ValidBucket(strings.ReplaceAll(pattern, "*", "x")) {
		return fmt.Errorf("invalid bucket %q; use letters, digits, _ and -, and * for any characters", pattern)
	}
	return nil
}

// CheckKeys returns an error if a key filter is malformed. A filter such as "cart*" is valid as a subject but matches no
// key, so as a denial it would silently protect nothing.
func CheckKeys(filter string) error {
	partial := func(token string) bool { return len(token) > 1 && strings.ContainsAny(token, "*>") }
	if !kv.ValidPattern(filter) || slices.ContainsFunc(strings.Split(filter, "."), partial) {
		return fmt.Errorf(`invalid key filter %q; use a key, or whole-token wildcards as in "cart.*" and "cart.>"`, filter)
	}
	return nil
}

func (g *Grant) names(bucket string) bool {
	if g.Bucket == bucket {
		return true
	}
	pattern := g.Bucket
	if g.AnyCase {
		pattern, bucket = strings.ToLower(pattern), strings.ToLower(bucket)
	}
	matched, _ := path.Match(pattern, bucket) // A malformed pattern matches nothing.
	return matched
}

// List is the grants of one user. A nil list means that the user is not limited by grants, and an empty one that the
// user may use no bucket.
type List []Grant

// Keys returns the subjects of a bucket on which the list permits one action. The patterns have a wildcard in place of
// the bucket's name, because a mirror stores its keys under the name of its origin.
func (l List) Keys(action Action, bucket string) (keys subject.Selection) {
	if !kv.ValidBucket(bucket) {
		return keys
	}
	for i := range l {
		switch g := &l[i]; {
		case (g.Allow|g.Deny)&action == 0 || !g.names(bucket):
		case g.Deny&action != 0:
			keys.Deny = g.appendSubjects(keys.Deny)
		case !g.AnyCase:
			keys.Allow = g.appendSubjects(keys.Allow)
		}
	}
	return keys
}

func (g *Grant) appendSubjects(list []string) []string {
	if len(g.Keys) == 0 || slices.Contains(g.Keys, ">") {
		return append(list, ">")
	}
	for _, filter := range g.Keys {
		list = append(list, kv.Subject("*", filter))
		if g.AnyCase { // The exact pattern stays, for servers that do not know this one.
			list = append(list, subject.AnyCase(kv.Subject("*", filter)))
		}
	}
	return list
}

// Opens reports whether the list permits any action on any key of a bucket.
func (l List) Opens(bucket string) bool {
	return !l.Keys(Read, bucket).Empty() || !l.Keys(Write, bucket).Empty() || !l.Keys(Admin, bucket).Empty()
}
