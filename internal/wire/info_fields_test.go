package wire

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

// The PHP client refuses to connect if INFO has a field that it does not know. Add only fields that nats-server sends.
func TestInfoHasNoNewFields(t *testing.T) {
	released := strings.Fields(`server_id server_name version proto git_commit go host port headers auth_required tls_required
		tls_verify tls_available max_payload jetstream client_id client_ip nonce cluster cluster_dynamic domain connect_urls ldm
		connect_info remote_account acc_is_sys api_lvl`)
	var names []string
	for _, field := range reflect.VisibleFields(reflect.TypeFor[Info]()) {
		name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		names = append(names, name)
	}
	if !slices.Equal(names, released) {
		t.Errorf("INFO has the fields %v, want %v", names, released)
	}
}
