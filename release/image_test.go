package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/validate"
)

// The image is valid, which image itself checks, and reproducible.
func TestImage(t *testing.T) {
	var made [2]string
	for i := range made {
		r := &release{out: t.TempDir(), version: "1.2.3", commit: "abc", date: time.Unix(1700000000, 0).UTC()}
		p := platform{"linux", "amd64"}
		if err := os.MkdirAll(filepath.Dir(r.binary(p)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(r.binary(p), []byte("program"), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := r.image([]platform{p}, []byte("licences")); err != nil {
			t.Fatal(err)
		}
		data, err := os.ReadFile(filepath.Join(r.out, "cleat-1.2.3-image.tar"))
		if err != nil {
			t.Fatal(err)
		}
		made[i] = string(data)
		docker, err := tarball.ImageFromPath(filepath.Join(r.out, "cleat-1.2.3-image.tar"), nil)
		if err == nil {
			err = validate.Image(docker)
		}
		if err != nil {
			t.Errorf("the file is not a Docker archive, which podman needs: %v", err)
		}
		root, err := r.root(p, nil)
		_, certificates, _ := strings.Cut(string(root), "etc/ssl/certs/ca-certificates.crt")
		if n := strings.Count(certificates, "BEGIN CERTIFICATE"); err != nil || n < 50 {
			t.Errorf("the image has %d root certificates: %v", n, err)
		}
	}
	for _, tag := range []string{"cleat:1.2.3", "cleat:latest"} {
		if !strings.Contains(made[0], tag) {
			t.Errorf("the image lacks the tag %s", tag)
		}
	}
	if made[0] != made[1] {
		t.Error("two images of one program differ")
	}
}
