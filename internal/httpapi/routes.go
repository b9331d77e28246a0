package httpapi

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
)

// endpoint is one method of a path.
type endpoint struct {
	method     string
	serve      func() error
	parameters []string
}

// route validates the request, and returns its bucket, if it has one, and the function that serves it. It answers an
// OPTIONS request itself, and then returns no function.
func (c *call) route() (bucket string, serve func() error, err error) {
	if c.query, err = url.ParseQuery(c.r.URL.RawQuery); err != nil {
		return "", nil, failf(http.StatusBadRequest, "invalid query: %v", err)
	}
	// Keys may contain slashes in any position, so the path is not cleaned.
	resource, path, _ := strings.Cut(strings.TrimPrefix(c.r.URL.Path, "/v1/"), "/")
	bucket, c.key, _ = strings.Cut(path, "/")
	endpoints := c.endpoints(resource, bucket)
	switch {
	case endpoints == nil:
		return "", nil, failf(http.StatusNotFound, "unknown path: use /v1/kv/[BUCKET[/KEY]], /v1/incr/BUCKET/KEY, /v1/touch/BUCKET/KEY, /v1/txn/BUCKET, /v1/locks/BUCKET/KEY or /v1/leases/BUCKET[/ID]")
	case path != "" && !kv.ValidBucket(bucket):
		return "", nil, failf(http.StatusBadRequest, "invalid bucket name %q: use letters, digits, - and _", bucket)
	}
	i := slices.IndexFunc(endpoints, func(e endpoint) bool { return e.method == c.r.Method })
	switch {
	case i < 0:
		return "", nil, c.otherMethod(endpoints)
	case c.key == "":
	case resource == "leases":
		err = checkLeaseID(c.key)
	case !kv.ValidKey(c.key):
		err = invalidKey(c.key)
	}
	if err != nil {
		return "", nil, err
	}
	for name, values := range c.query { // order: any offender will do
		if accepted := endpoints[i].parameters; !slices.Contains(accepted, name) || len(values) > 1 {
			return "", nil, failf(http.StatusBadRequest, "unknown or repeated query parameter %q: this request accepts %q", name, accepted)
		}
	}
	return bucket, endpoints[i].serve, nil
}

// endpoints returns the methods of the request's path, or nil if the path is unknown.
func (c *call) endpoints(resource, bucket string) []endpoint {
	on := func(method string, serve func() error, parameters ...string) endpoint {
		return endpoint{method, serve, parameters}
	}
	read := func(serve func() error, parameters ...string) []endpoint {
		return []endpoint{on(http.MethodGet, serve, parameters...), on(http.MethodHead, serve, parameters...)}
	}
	watch := c.r.Method == http.MethodGet && (c.query.Has("watch") || strings.Contains(c.r.Header.Get("Accept"), eventStream))
	switch keys, leases := resource == "kv", resource == "leases"; {
	case keys && bucket == "" && c.key == "":
		return read(c.listBuckets)
	case bucket == "":
	case keys && watch && c.key == "":
		return read(c.watch, "watch", "filter")
	case keys && watch:
		return read(c.watch, "watch")
	case keys && c.key == "":
		return read(c.list, "filter", "after", "limit", "values")
	case keys:
		c.keeps = true
		return append(read(c.get), on(http.MethodPut, c.put, "ttl", "message"), on(http.MethodDelete, c.delete, "message"))
	case leases && c.key == "":
		return append(read(c.listLeases), on(http.MethodPost, c.grantLease, "ttl"))
	case leases:
		return []endpoint{on(http.MethodPut, c.renewLease), on(http.MethodDelete, c.revokeLease, "message")}
	case resource == "locks" && c.key != "":
		return []endpoint{
			on(http.MethodPost, c.acquireLock, "id", "ttl", "wait", "try", "epoch"),
			on(http.MethodPut, c.renewLock, "id"), on(http.MethodDelete, c.releaseLock, "id", "token", "final"),
		}
	case resource == "incr" && c.key != "":
		c.keeps = true
		return []endpoint{on(http.MethodPost, c.increment, "amount", "ttl", "keep_expiry", "must_exist", "message")}
	case resource == "touch" && c.key != "":
		c.keeps = true
		return []endpoint{on(http.MethodPost, c.touch, "ttl", "message")}
	case resource == "txn" && c.key == "":
		return []endpoint{on(http.MethodPost, c.transact, "message")}
	}
	return nil
}

// otherMethod answers an OPTIONS request, and refuses any other method that the path lacks.
func (c *call) otherMethod(endpoints []endpoint) error {
	var allowed string
	for _, e := range endpoints {
		allowed += e.method + ", "
	}
	allowed += http.MethodOptions
	c.w.Header().Set("Allow", allowed)
	if c.r.Method != http.MethodOptions {
		return failf(http.StatusMethodNotAllowed, "method %s is not allowed here: use %s", c.r.Method, allowed)
	}
	c.w.Header().Set("Access-Control-Allow-Methods", allowed)
	c.w.Header().Set("Access-Control-Allow-Headers",
		"Authorization, Content-Type, If-Match, If-None-Match, Last-Event-ID, "+inboxHeader+", "+header.MsgID+", "+api.HeaderLease)
	limitWrite(c.w)
	c.w.WriteHeader(http.StatusNoContent)
	return nil
}

// flag reads a Boolean parameter, which is true if it has no value.
func (c *call) flag(name string) (bool, error) {
	set, err := strconv.ParseBool(cmp.Or(c.query.Get(name), strconv.FormatBool(c.query.Has(name))))
	if err != nil {
		return false, failf(http.StatusBadRequest, "invalid %s %q: use true or false", name, c.query.Get(name))
	}
	return set, nil
}

func invalidKey(key string) error {
	return failf(http.StatusBadRequest, "invalid key %q: %s", key, kv.KeyAdvice)
}
