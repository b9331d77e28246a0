package httpapi

import (
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// condition is an If-Match or If-None-Match header, as RFC 9110 section 13 defines them.
type condition struct {
	given, any bool
	revisions  []uint64 // from the entity tags; a tag that is not a revision matches nothing
}

// entityTag matches one element of a list of entity tags. A bare revision is accepted too.
var entityTag = regexp.MustCompile(`^[ \t,]*(?:(W/)?"([^"\x00-\x20\x7f]*)"|(\d+))[ \t]*(?:,[ \t,]*|$)`)

// parseCondition parses a header. weak selects the weak comparison, under which W/"7" matches revision 7.
func parseCondition(h http.Header, name string, weak bool) (condition, error) {
	values := h.Values(name)
	text := strings.Join(values, ",")
	c := condition{given: len(values) > 0, any: text == "*"}
	// An empty header is refused, because it is usually a shell variable that was not set.
	for rest := text; c.given && !c.any; {
		m := entityTag.FindStringSubmatch(rest)
		if m == nil {
			return c, failf(http.StatusBadRequest, `invalid %s %q: use * or a list of ETags, such as "7"`, name, text)
		}
		tag := m[2] + m[3]
		if revision, err := strconv.ParseUint(tag, 10, 64); err == nil && tag[0] != '0' && (weak || m[1] == "") {
			c.revisions = append(c.revisions, revision)
		}
		if rest = rest[len(m[0]):]; rest == "" {
			break
		}
	}
	return c, nil
}

func (c condition) matches(exists bool, revision uint64) bool {
	return exists && (c.any || slices.Contains(c.revisions, revision))
}

// preconditions are the conditions of a request.
type preconditions struct{ match, noneMatch condition }

func (c *call) preconditions() (p preconditions, err error) {
	if p.match, err = parseCondition(c.r.Header, "If-Match", false); err == nil {
		p.noneMatch, err = parseCondition(c.r.Header, "If-None-Match", true)
	}
	return p, err
}

// evaluate returns 412 if If-Match fails, 304 if If-None-Match fails, and otherwise 0. A revision of 0 means a resource
// without an ETag.
func (p preconditions) evaluate(exists bool, revision uint64) int {
	switch {
	case p.match.given && !p.match.matches(exists, revision):
		return http.StatusPreconditionFailed
	case p.noneMatch.matches(exists, revision):
		return http.StatusNotModified
	}
	return 0
}

// writeListing responds with a listing, which has no ETag, unless a precondition is false.
func (c *call) writeListing(body any) error {
	p, err := c.preconditions()
	if err != nil {
		return err
	}
	switch status := p.evaluate(true, 0); status {
	case http.StatusPreconditionFailed:
		return failf(status, "a listing has no ETag")
	case http.StatusNotModified:
		c.w.WriteHeader(status)
	default:
		writeJSON(c.w, http.StatusOK, body)
	}
	return nil
}
