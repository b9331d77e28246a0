package main

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/goreleaser/nfpm/v2"
	_ "github.com/goreleaser/nfpm/v2/deb" // makes .deb files
	"github.com/goreleaser/nfpm/v2/files"
	_ "github.com/goreleaser/nfpm/v2/rpm" // makes .rpm files
)

// pack builds a package with the program, a systemd unit, an editable configuration and the documentation. Its scripts
// create the user "cleat".
func (r *release) pack(p platform, format string, licences []byte) error {
	texts := filepath.Join(r.out, "bin", "LICENSES.txt")
	if err := os.WriteFile(texts, licences, 0o644); err != nil {
		return err
	}
	info := nfpm.WithDefaults(&nfpm.Info{
		Name: "cleat", Arch: p.arch, Platform: p.os, Version: r.version, MTime: r.date,
		Section: "database", Priority: "optional", Maintainer: "cleat maintainers",
		Description: "Strongly consistent Key/Value store that speaks the NATS protocol",
		Homepage:    "https://github.com/cleatkv/cleat", License: "Apache-2.0",
		Overridables: nfpm.Overridables{
			Contents: r.contents(p, texts),
			Scripts: nfpm.Scripts{
				PostInstall: r.own("postinstall.sh"), PreRemove: r.own("preremove.sh"), PostRemove: r.own("postremove.sh"),
			},
			Deb: nfpm.Deb{Compression: "gzip"},
			RPM: nfpm.RPM{BuildHost: "localhost", Summary: "Key/Value store that speaks the NATS protocol"},
		},
	})
	switch format { // Depend on the package that provides useradd.
	case "deb":
		info.Depends = []string{"passwd"}
	case "rpm":
		info.Depends = []string{"shadow-utils"}
	}
	if err := nfpm.PrepareForPackager(info, format); err != nil {
		return err
	}
	packager, err := nfpm.Get(format)
	if err != nil {
		return err
	}
	out, err := os.Create(filepath.Join(r.out, packager.ConventionalFileName(info)))
	if err != nil {
		return err
	}
	return errors.Join(packager.Package(info, out), out.Close())
}

// own returns a package entry for a file in this directory.
func (r *release) own(name string) string { return filepath.Join(r.source, "release", "files", name) }

func (r *release) contents(p platform, licences string) files.Contents {
	plain := func(from, to string, mode os.FileMode) *files.Content {
		return &files.Content{Source: from, Destination: to, FileInfo: &files.ContentFileInfo{Mode: mode, MTime: r.date, Owner: "root", Group: "root"}}
	}
	config := plain(r.own("cleat.conf"), "/etc/cleat/cleat.conf", 0o640)
	config.Type = files.TypeConfigNoReplace
	all := files.Contents{
		plain(r.binary(p), "/usr/bin/cleat", 0o755),
		plain(r.own("cleat.service"), "/usr/lib/systemd/system/cleat.service", 0o644),
		plain(r.own("cleat-backup.service"), "/usr/lib/systemd/system/cleat-backup.service", 0o644),
		config,
		plain(filepath.Join(r.source, "deploy", "alerts.yml"), "/usr/share/cleat/alerts.yml", 0o644),
		plain(filepath.Join(r.source, "LICENSE"), "/usr/share/doc/cleat/copyright", 0o644),
		plain(licences, "/usr/share/doc/cleat/LICENSES.txt", 0o644),
	}
	scripts, _ := filepath.Glob(filepath.Join(r.source, "deploy", "reload", "*.sh")) // The pattern is valid.
	for _, script := range scripts {
		all = append(all, plain(script, "/usr/share/cleat/reload/"+filepath.Base(script), 0o755))
	}
	pages, _ := filepath.Glob(filepath.Join(r.source, "docs", "*.md")) // The pattern is valid.
	for _, page := range pages {
		all = append(all, plain(page, "/usr/share/doc/cleat/"+filepath.Base(page), 0o644))
	}
	return all
}
