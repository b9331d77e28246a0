package server

import (
	"bytes"
	"errors"
	"reflect"
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/auth"
)

// The subjects of the requests that open a watch begin with these prefixes.
var (
	streamInfoPrefix     = []byte("$JS.API.STREAM.INFO.")
	consumerCreatePrefix = []byte("$JS.API.CONSUMER.CREATE.")
)

// watchRequests holds the requests with which a connection of the HTTP API opened its watch. Permission for a consumer
// is checked only when it is created, so the server checks these requests again whenever the permissions change. Such a
// connection serves a single HTTP request, which bounds the list.
type watchRequests struct {
	sync.Mutex
	subjects []string
	rules    *auth.Rules // the permissions with which they were made
	watching bool        // one of the requests created a consumer
}

// noteWatchRequest records a permitted publish of an HTTP API connection, if it is a step of opening a watch.
func (c *conn) noteWatchRequest(subj []byte) {
	creates := bytes.HasPrefix(subj, consumerCreatePrefix)
	if !creates && !bytes.HasPrefix(subj, streamInfoPrefix) {
		return
	}
	w := &c.watchRequests
	w.Lock()
	if !slices.Contains(w.subjects, string(subj)) {
		w.subjects = append(w.subjects, string(subj))
	}
	if w.rules == nil {
		w.rules = c.client.Permissions().Rules()
	}
	w.watching = w.watching || creates
	w.Unlock()
	c.endDeniedWatch() // The permissions may have changed since the publish was checked.
}

// endDeniedWatch closes an HTTP API connection whose user may no longer open its watch. A connection without a watch
// stays open, because closing it would hide the outcome of a write.
func (c *conn) endDeniedWatch() {
	w := &c.watchRequests
	w.Lock()
	subjects, rules, watching := w.subjects, w.rules, w.watching
	w.Unlock()
	if !watching {
		return
	}
	p := c.client.Permissions()
	if p.Grants() != nil && reflect.DeepEqual(rules, p.Rules()) { // A watch is limited by the grants at its creation, so any change must end it.
		return
	}
	for _, subj := range subjects {
		if !p.CanPublish(c.client.Account().Resolve(subj)) {
			c.refused("Publish Violation - Subject", subj, "")
			c.fail(errors.New(`Permissions Violation for Publish to "`+subj+`"`), AuthenticationViolation)
			return
		}
	}
}
