package main

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"encoding/pem"
	"io"
	"os"
	"path/filepath"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
	"github.com/google/go-containerregistry/pkg/v1/types"
	"github.com/google/go-containerregistry/pkg/v1/validate"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

// containerUser is the unprivileged user that runs the server in a container.
const containerUser = 65532

// image builds the container image. It contains root certificates and the program, which is also linked as
// nats-server, on the PATH and in the root directory, because NATS charts and Compose files run those names.
//
// The main archive has all platforms. podman and Docker's classic image store load only its first, so each other
// platform also gets an archive of its own.
func (r *release) image(platforms []platform, licences []byte) error {
	for _, p := range platforms[1:] {
		if err := r.imageArchive("image-"+p.arch, []platform{p}, licences); err != nil {
			return err
		}
	}
	return r.imageArchive("image", platforms, licences)
}

// imageArchive writes a file that is both an OCI archive of all platforms and a Docker archive of the first.
func (r *release) imageArchive(suffix string, platforms []platform, licences []byte) error {
	index := mutate.IndexMediaType(empty.Index, types.OCIImageIndex)
	var docker tarball.Descriptor
	for i, p := range platforms {
		img, err := r.platformImage(p, licences)
		if err == nil && i == 0 {
			docker, err = dockerDescriptor(img)
		}
		if err != nil {
			return err
		}
		index = mutate.AppendManifests(index, mutate.IndexAddendum{
			Add: img, Descriptor: v1.Descriptor{Platform: &v1.Platform{OS: p.os, Architecture: p.arch}},
		})
	}
	dir, err := os.MkdirTemp("", "cleat-image")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	at, err := layout.Write(dir, empty.Index)
	if err != nil {
		return err
	}
	for _, tag := range []string{r.version, "latest"} { // The files in deploy/ name the second.
		reference := "docker.io/library/cleat:" + tag
		docker.RepoTags = append(docker.RepoTags, reference)
		name := map[string]string{"org.opencontainers.image.ref.name": tag, "io.containerd.image.name": reference}
		if err := at.AppendIndex(index, layout.WithAnnotations(name)); err != nil {
			return err
		}
	}
	written, err := at.ImageIndex()
	if err != nil {
		return err
	}
	if err := validate.Index(written); err != nil {
		return err
	}
	manifest, err := json.Marshal(tarball.Manifest{docker})
	if err != nil {
		return err
	}
	if err := at.WriteFile("manifest.json", manifest, 0o644); err != nil {
		return err
	}
	return r.tarLayout(dir, filepath.Join(r.out, "cleat-"+r.version+"-"+suffix+".tar"))
}

// dockerDescriptor names an image's files in an OCI layout.
func dockerDescriptor(img v1.Image) (d tarball.Descriptor, err error) {
	m, err := img.Manifest()
	if err != nil {
		return d, err
	}
	blob := func(h v1.Hash) string { return "blobs/" + h.Algorithm + "/" + h.Hex }
	d.Config = blob(m.Config.Digest)
	for _, layer := range m.Layers {
		d.Layers = append(d.Layers, blob(layer.Digest))
	}
	return d, nil
}

func (r *release) platformImage(p platform, licences []byte) (v1.Image, error) {
	tarred, err := r.root(p, licences)
	if err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(tarred)), nil },
		tarball.WithMediaType(types.OCILayer))
	if err != nil {
		return nil, err
	}
	base := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	img, err := mutate.Append(base, mutate.Addendum{Layer: layer, History: v1.History{Created: v1.Time{Time: r.date}, CreatedBy: "make release"}})
	if err != nil {
		return nil, err
	}
	return mutate.ConfigFile(img, r.imageConfig(p, img))
}

func (r *release) imageConfig(p platform, img v1.Image) *v1.ConfigFile {
	c, err := img.ConfigFile()
	if err != nil {
		panic(err) // It was made in memory.
	}
	c = c.DeepCopy()
	c.OS, c.Architecture, c.Created = p.os, p.arch, v1.Time{Time: r.date}
	c.Config = v1.Config{
		User: "65532:65532",
		// The variable makes the server listen on all interfaces and store in the volume. Arguments would replace a Cmd.
		Env:          []string{"PATH=/usr/bin", "CLEAT_IMAGE_VOLUME=/data"},
		WorkingDir:   "/data",
		Entrypoint:   []string{"/usr/bin/cleat", "server"},
		ExposedPorts: map[string]struct{}{"4222/tcp": {}, "6222/tcp": {}, "8222/tcp": {}},
		Volumes:      map[string]struct{}{"/data": {}},
		Labels: map[string]string{
			"org.opencontainers.image.title": "cleat", "org.opencontainers.image.version": r.version,
			"org.opencontainers.image.revision": r.commit, "org.opencontainers.image.licenses": "Apache-2.0",
			"org.opencontainers.image.source": "https://github.com/cleatkv/cleat",
		},
	}
	return c
}

// root is the file system of the image.
func (r *release) root(p platform, licences []byte) ([]byte, error) {
	program, err := os.ReadFile(r.binary(p))
	if err != nil {
		return nil, err
	}
	var out bytes.Buffer
	t := tar.NewWriter(&out)
	add := func(h tar.Header, data []byte) {
		h.Size, h.ModTime = int64(len(data)), r.date
		if err == nil {
			err = t.WriteHeader(&h)
		}
		if err == nil {
			_, err = t.Write(data)
		}
	}
	for _, dir := range []string{"etc/", "etc/ssl/", "etc/ssl/certs/", "usr/", "usr/bin/", "usr/share/"} {
		add(tar.Header{Typeflag: tar.TypeDir, Name: dir, Mode: 0o755}, nil)
	}
	add(tar.Header{Typeflag: tar.TypeDir, Name: "data/", Mode: 0o750, Uid: containerUser, Gid: containerUser}, nil)
	add(tar.Header{Typeflag: tar.TypeDir, Name: "tmp/", Mode: 0o1777}, nil)
	add(tar.Header{Name: "etc/passwd", Mode: 0o644}, []byte("root:x:0:0::/:/nologin\ncleat:x:65532:65532::/data:/nologin\n"))
	add(tar.Header{Name: "etc/ssl/certs/ca-certificates.crt", Mode: 0o644}, rootCertificates())
	add(tar.Header{Name: "usr/bin/cleat", Mode: 0o755}, program)
	add(tar.Header{Typeflag: tar.TypeSymlink, Name: "usr/bin/nats-server", Linkname: "cleat", Mode: 0o777}, nil)
	add(tar.Header{Typeflag: tar.TypeSymlink, Name: "nats-server", Linkname: "usr/bin/cleat", Mode: 0o777}, nil)
	add(tar.Header{Name: "usr/share/LICENSES.txt", Mode: 0o644}, licences)
	if err == nil {
		err = t.Close() // Close also writes the archive's trailer.
	}
	return out.Bytes(), err
}

// rootCertificates returns Mozilla's trusted roots, which a backup needs to reach S3. It omits those with constraints,
// because a PEM file cannot express them.
func rootCertificates() []byte {
	all := []byte("# The root certificates of Mozilla's NSS, under the Mozilla Public License 2.0.\n")
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			all = append(all, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return all
}

// tarLayout packs a layout on disk into the one file that "docker load" and "podman load" read.
func (r *release) tarLayout(dir, to string) error {
	var files []file
	err := filepath.WalkDir(dir, func(path string, d os.DirEntry, err error) error { // In the order of names.
		if err != nil || d.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		name, _ := filepath.Rel(dir, path) // It is below dir.
		files = append(files, file{filepath.ToSlash(name), 0o644, data})
		return err
	})
	if err != nil {
		return err
	}
	out, err := os.Create(to)
	if err != nil {
		return err
	}
	defer out.Close()
	return writeTar(out, files, r.date.Truncate(time.Second))
}
