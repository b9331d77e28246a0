package operator

import (
	"encoding/base64"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nkeys"
)

// reissue signs a JWT again as of another time; the library always says now.
func reissue(t *testing.T, token string, pair nkeys.KeyPair, issued time.Time) string {
	t.Helper()
	part := strings.Split(token, ".")
	body, err := base64.RawURLEncoding.DecodeString(part[1])
	if err != nil {
		t.Fatal(err)
	}
	var claims map[string]any
	if err := json.Unmarshal(body, &claims); err != nil {
		t.Fatal(err)
	}
	claims["iat"] = issued.Unix()
	if body, err = json.Marshal(claims); err != nil {
		t.Fatal(err)
	}
	text := part[0] + "." + base64.RawURLEncoding.EncodeToString(body)
	sig, err := pair.Sign([]byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return text + "." + base64.RawURLEncoding.EncodeToString(sig)
}
