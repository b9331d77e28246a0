package main

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// file is one entry of a release archive.
type file struct {
	name string
	mode int64
	data []byte
}

// files returns the program and the files that ship with it.
func (r *release) files(p platform, licences []byte) ([]file, error) {
	files := []file{{name: "LICENSES.txt", mode: 0o644, data: licences}}
	for _, f := range []struct {
		name, from string
		mode       int64
	}{
		{filepath.Base(r.binary(p)), r.binary(p), 0o755},
		{"LICENSE", filepath.Join(r.source, "LICENSE"), 0o644},
		{"README.md", filepath.Join(r.source, "README.md"), 0o644},
		{"CHANGELOG.md", filepath.Join(r.source, "CHANGELOG.md"), 0o644},
	} {
		data, err := os.ReadFile(f.from)
		if err != nil {
			return nil, err
		}
		files = append(files, file{f.name, f.mode, data})
	}
	return files, nil
}

// archive builds cleat-VERSION-OS-ARCH.tar.gz, or a .zip for Windows.
func (r *release) archive(p platform, licences []byte) error {
	files, err := r.files(p, licences)
	if err != nil {
		return err
	}
	base := fmt.Sprintf("cleat-%s-%s", r.version, p)
	for i := range files {
		files[i].name = base + "/" + files[i].name
	}
	var out bytes.Buffer
	name := base + ".tar.gz"
	if p.os == "windows" {
		name = base + ".zip"
		err = writeZip(&out, files, r.date)
	} else {
		z := gzip.NewWriter(&out)
		if err = writeTar(z, files, r.date); err == nil {
			err = z.Close()
		}
	}
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(r.out, name), out.Bytes(), 0o644)
}

func writeTar(w io.Writer, files []file, at time.Time) error {
	t := tar.NewWriter(w)
	for _, f := range files {
		if err := t.WriteHeader(&tar.Header{Name: f.name, Mode: f.mode, Size: int64(len(f.data)), ModTime: at}); err != nil {
			return err
		}
		if _, err := t.Write(f.data); err != nil {
			return err
		}
	}
	return t.Close()
}

func writeZip(w io.Writer, files []file, at time.Time) error {
	z := zip.NewWriter(w)
	for _, f := range files {
		one, err := z.CreateHeader(&zip.FileHeader{Name: f.name, Method: zip.Deflate, Modified: at})
		if err != nil {
			return err
		}
		if _, err := one.Write(f.data); err != nil {
			return err
		}
	}
	return z.Close()
}
