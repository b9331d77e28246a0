package httpapi_test

import (
	"encoding/json"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/test/schema"
)

type object = map[string]any

// spec is docs/openapi.yaml with its references resolved.
var spec = sync.OnceValue(func() object {
	var fromYAML, root any
	check(yaml.Unmarshal(must(os.ReadFile("../../docs/openapi.yaml")), &fromYAML))
	check(json.Unmarshal(must(json.Marshal(fromYAML)), &root))
	var resolve func(v any) any
	resolve = func(v any) any {
		switch v := v.(type) {
		case object:
			if ref, ok := v["$ref"].(string); ok {
				return resolve(lookup(root.(object), strings.Split(ref, "/")[1:]...)).(object)
			}
			for name, member := range v {
				v[name] = resolve(member)
			}
		case []any:
			for i, item := range v {
				v[i] = resolve(item)
			}
		}
		return v
	}
	return resolve(root).(object)
})

func lookup(o object, path ...string) object {
	for _, name := range path {
		o, _ = o[name].(object)
	}
	return o
}

// conform checks a response's status, content type, ETag and body against the specification.
func conform(t *testing.T, r *http.Response, body string) {
	t.Helper()
	resource := strings.Split(r.Request.URL.Path, "/")[2]
	path := "/v1/" + resource + "/{bucket}"
	if strings.Count(r.Request.URL.Path, "/") > 3 {
		path += map[string]string{"kv": "/{key}", "incr": "/{key}", "touch": "/{key}", "locks": "/{key}", "leases": "/{id}"}[resource]
	} else if r.Request.URL.Path == "/v1/kv/" {
		path = "/v1/kv/"
	}
	operation := lookup(spec(), "paths", path, strings.ToLower(r.Request.Method))
	if operation == nil && (r.StatusCode == http.StatusMethodNotAllowed || r.Request.Method == http.MethodOptions) {
		return
	}
	response, kind := lookup(operation, "responses", strconv.Itoa(r.StatusCode)), r.Header.Get("Content-Type")
	content := lookup(response, "content", kind, "schema")
	switch {
	case response == nil, content == nil && response["content"] != nil:
		t.Errorf("%s %s: status %d with %q is not in the specification", r.Request.Method, path, r.StatusCode, kind)
	case kind == "application/json":
		conformJSON(t, content, body)
	}
	if etag := lookup(response, "headers", "ETag", "schema"); etag != nil && kind != "text/event-stream" {
		for _, problem := range schema.CheckValue(etag, r.Header.Get("ETag")) {
			t.Errorf("ETag: %s", problem)
		}
	}
}

func conformJSON(t *testing.T, s object, text string) {
	t.Helper()
	var value object
	check(json.Unmarshal([]byte(text), &value))
	for _, problem := range schema.CheckValue(s, value) {
		t.Errorf("%s: %s", text, problem)
	}
	for name := range value {
		if lookup(s, "properties", name) == nil {
			t.Errorf("%s: member %s is not in the specification", text, name)
		}
	}
}
