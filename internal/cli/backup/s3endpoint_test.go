package backup

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
)

// recordedURL is a transport that sends nothing.
type recordedURL string

func (u *recordedURL) RoundTrip(r *http.Request) (*http.Response, error) {
	*u = recordedURL(r.URL.Host + r.URL.Path)
	return &http.Response{StatusCode: http.StatusNoContent, Body: http.NoBody, Request: r}, nil
}

func TestS3Endpoints(t *testing.T) {
	for _, c := range []struct{ bucket, profile, fips, endpoint, want string }{
		{"data", "", "", "", "data.s3.dualstack.us-east-2.amazonaws.com/f"},
		{"data", "use_dualstack_endpoint = false", "", "", "data.s3.us-east-2.amazonaws.com/f"},
		{"data", "", "true", "", "data.s3-fips.us-east-2.amazonaws.com/f"},
		{"data", "use_fips_endpoint = true\nuse_dualstack_endpoint = true", "", "", "data.s3-fips.dualstack.us-east-2.amazonaws.com/f"},
		{"data", "", "", "https://s3.us-east-2.amazonaws.com", "data.s3.us-east-2.amazonaws.com/f"},
		{"data", "", "", "https://s3.amazonaws.com", "data.s3.amazonaws.com/f"},
		{"a.b.c", "", "", "https://s3.us-east-2.amazonaws.com", "s3.us-east-2.amazonaws.com/a.b.c/f"},
		{"data", "s3 =\n  addressing_style = path", "", "", "s3.dualstack.us-east-2.amazonaws.com/data/f"},
		{"data", "s3 =\n  max_queue_size = 1\n  addressing_style = virtual", "", "http://localhost:1", "data.localhost:1/f"},
	} {
		config := filepath.Join(t.TempDir(), "config")
		os.WriteFile(config, []byte("[default]\nregion = us-east-2\n"+c.profile+"\n"), 0o600)
		t.Setenv("AWS_CONFIG_FILE", config)
		t.Setenv("AWS_USE_FIPS_ENDPOINT", c.fips)
		target := must(OpenTarget("s3://"+c.bucket, TargetOptions{Endpoint: c.endpoint, Unsigned: true})).(*s3Target)
		var got recordedURL
		target.options.Transport = &got
		if err := target.connect(target.options.Region); err != nil {
			t.Fatal(err)
		}
		if err := target.remove(t.Context(), "f"); err != nil || string(got) != c.want {
			t.Errorf("%+v: %s, %v", c, got, err)
		}
	}
}
