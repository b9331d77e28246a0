package server

import (
	"fmt"
	"strings"
	"sync"
	"time"
)

// refusals bounds what one connection may have written to the log: clients that are refused try again, some of them
// as fast as they can.
type refusals struct {
	sync.Mutex
	since time.Time
	told  int
	left  int // out of the log since then
}

const (
	refusalsMax  = 20 // lines in refusalsTime
	refusalsTime = 10 * time.Second
)

// admit reports whether one more line may be written, and how many were left out before it.
func (r *refusals) admit(now time.Time) (ok bool, before int) {
	r.Lock()
	defer r.Unlock()
	if now.Sub(r.since) >= refusalsTime {
		before, r.since, r.told, r.left = r.left, now, 0, 0
	}
	if r.told == refusalsMax {
		r.left++
		return false, 0
	}
	r.told++
	return true, before
}

// flowPrefix begins the subjects by which clients tell that they keep up with a consumer.
const flowPrefix = "$JS.FC."

// who is the connection with its user and account, as the log names them.
func (c *conn) who() []any {
	c.mu.Lock()
	id := c.mu.identity
	c.mu.Unlock()
	return []any{"client", c.String(), "user", named(id.User, id.UserName), "account", named(id.Account, id.AccountName)}
}

// named adds to a key what its JWT calls it: people know the name, and tools want the key.
func named(key, name string) string {
	if name == "" || name == key {
		return key
	}
	return name + " (" + key + ")"
}

// refused has the log name who was refused what, so that an operator finds the permission that is missing.
func (c *conn) refused(what, subj, queue string) {
	ok, before := c.refusals.admit(time.Now())
	if !ok {
		return
	}
	violation := fmt.Sprintf("%s %q", what, subj)
	if queue != "" {
		violation += fmt.Sprintf(", Queue: %q", queue)
	}
	if strings.HasPrefix(subj, flowPrefix) {
		violation += "; its watch or consumer stalls until the user may publish to \"" + flowPrefix + ">\""
	}
	args := c.who()
	if before > 0 {
		args = append(args, "left_out", before)
	}
	c.srv.log().Warn(violation, args...)
}
