package adopt

import (
	"encoding/json"
	"strings"
	"testing"
)

// Placement and server metadata are no obstacle to a migration, but an unknown setting is.
func TestCheckConfig(t *testing.T) {
	for text, want := range map[string]string{
		`{"name":"S","subjects":["s"],"placement":{"cluster":"OLD"},"metadata":{"_nats.ver":"2.15.2"}}`: "",
		`{"name":"S","subjects":["s"],"of_a_later_version":1}`:                                          "of_a_later_version",
	} {
		var c config
		if err := json.Unmarshal([]byte(text), &c); err != nil {
			t.Fatal(err)
		}
		if err := c.check(); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}
