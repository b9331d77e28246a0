package keyfile

import (
	"os"
	"path/filepath"
	"testing"
)

// The files are the unedited output of etcdctl 3.4, Consul 1.7 and kubectl 1.34.
func TestOutputOfRealTools(t *testing.T) {
	const conf, binary = "line one\n  line two\n", "\x00\xff\x01"
	configMap := map[string]string{
		"app.conf": conf, "bin": binary, "crlf.txt": "a\r\nb \r\n", "empty": "", "name": "Zoë☃😀", "none": "null", "on": "yes",
		"pw": "!Tr0ub4dor", "zip": "01234",
	}
	for name, c := range map[string]struct {
		keys int
		want map[string]string
	}{
		"etcd.json":      {5, map[string]string{"/app/bin": binary, "/app/conf": conf, "/app/empty": "", "app.name": "Zoë ☃"}},
		"consul.json":    {5, map[string]string{"app/bin": binary, "app/conf": conf, "app/empty": "", "app.name": "Zoë ☃"}},
		"configmap.yaml": {15, configMap},
		"configmap.json": {15, configMap},
	} {
		data, err := os.ReadFile(filepath.Join("testdata", "tools", name))
		if err != nil {
			t.Fatal(err)
		}
		f, err := Read(data, Options{})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if len(f.Keys) != c.keys {
			t.Errorf("%s has %d keys, want %d", name, len(f.Keys), c.keys)
		}
		for key, want := range c.want {
			if got, ok := f.Keys[key]; !ok || string(got) != want {
				t.Errorf("%s: %s is %q, want %q", name, key, got, want)
			}
		}
	}
}
