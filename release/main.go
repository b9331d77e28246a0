// Command release builds the release artifacts: archives, Debian and Red Hat packages, a container image, checksums and
// the licenses of all dependencies. It is a separate module, so that the server does not depend on its tools.
//
// The output is reproducible. All timestamps are those of the commit, and host and user names are omitted.
package main

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// release describes the release being built.
type release struct {
	source  string // the repository
	out     string // where everything goes
	version string // without the "v"
	commit  string
	date    time.Time // of the commit
}

// platform is a build target.
type platform struct{ os, arch string }

func (p platform) String() string { return p.os + "-" + p.arch }

var platforms = []platform{{"linux", "amd64"}, {"linux", "arm64"}, {"darwin", "amd64"}, {"darwin", "arm64"}, {"windows", "amd64"}}

func main() {
	source := flag.String("source", "..", "the repository")
	out := flag.String("out", "../dist", "directory of the results")
	version := flag.String("version", "", "version; that of the tag of this commit by default")
	only := flag.String("only", "", "make what is for these platforms alone, such as linux-amd64,darwin-arm64")
	program := flag.String("binary", "", "package this program instead of building one; -only names its platform")
	checkOnly := flag.Bool("check", false, "only type-check the source for every platform")
	flag.Parse()
	var err error
	if *checkOnly {
		err = typeCheck(*source)
	} else {
		err = run(*source, *out, *version, *only, *program)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "release:", err)
		os.Exit(1)
	}
}

func run(source, out, version, only, program string) error {
	if program != "" && (only == "" || strings.Contains(only, ",")) {
		return errors.New("-binary needs -only with one platform")
	}
	r, err := describe(source, out, version)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(r.out, 0o755); err != nil {
		return err
	}
	fmt.Printf("cleat %s, commit %s of %s\n", r.version, r.commit, r.date.Format(time.DateTime))
	licences, err := r.licences()
	if err != nil {
		return err
	}
	var images []platform
	for _, p := range platforms {
		if only != "" && !strings.Contains(","+only+",", ","+p.String()+",") {
			continue
		}
		if program == "" {
			err = r.build(p)
		} else {
			err = r.adopt(p, program)
		}
		if err != nil {
			return err
		}
		if err := r.archive(p, licences); err != nil {
			return err
		}
		if p.os != "linux" {
			continue
		}
		images = append(images, p)
		for _, format := range []string{"deb", "rpm"} {
			if err := r.pack(p, format, licences); err != nil {
				return fmt.Errorf("make a .%s: %w", format, err)
			}
		}
	}
	if len(images) > 0 {
		if err := r.image(images, licences); err != nil {
			return fmt.Errorf("make an image: %w", err)
		}
	}
	return r.checksums()
}

// describe reads the version and time of the current commit from git.
func describe(source, out, version string) (*release, error) {
	git := func(args ...string) (string, error) {
		b, err := exec.Command("git", append([]string{"-C", source}, args...)...).Output()
		return strings.TrimSpace(string(b)), err
	}
	commit, err := git("rev-parse", "HEAD")
	if err != nil {
		return nil, fmt.Errorf("%s is no git repository: %w", source, err)
	}
	seconds, err := git("log", "-1", "--format=%ct")
	if err != nil {
		return nil, err
	}
	at, err := strconv.ParseInt(seconds, 10, 64)
	if err != nil {
		return nil, err
	}
	if version == "" {
		tag, _ := git("describe", "--tags", "--match", "v[0-9]*", "--dirty") // An untagged commit is not a release.
		version = cmp.Or(tag, "0.14.0-dev-g"+commit[:7])
	}
	source, err = filepath.Abs(source)
	if err != nil {
		return nil, err
	}
	out, err = filepath.Abs(out)
	return &release{source: source, out: out, version: strings.TrimPrefix(version, "v"), commit: commit, date: time.Unix(at, 0).UTC()}, err
}

// binary returns the path of the program for a platform.
func (r *release) binary(p platform) string {
	name := "cleat"
	if p.os == "windows" {
		name += ".exe"
	}
	return filepath.Join(r.out, "bin", p.String(), name)
}

func (r *release) build(p platform) error {
	fmt.Println("build", p)
	flags := "-s -w"
	for _, v := range []string{"tag=v" + r.version, "commit=" + r.commit, "date=" + r.date.Format(time.RFC3339)} {
		flags += " -X github.com/cleatkv/cleat/internal/config." + v
	}
	return p.build(r.source, "-ldflags", flags, "-o", r.binary(p))
}

// adopt takes an existing program in place of a build.
func (r *release) adopt(p platform, program string) error {
	data, err := os.ReadFile(program)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(r.binary(p)), 0o755); err != nil {
		return err
	}
	return os.WriteFile(r.binary(p), data, 0o755)
}

func (p platform) environment() []string {
	return append(os.Environ(), "CGO_ENABLED=0", "GOOS="+p.os, "GOARCH="+p.arch)
}

func (p platform) build(source string, flags ...string) error {
	cmd := exec.Command("go", slices.Concat([]string{"build", "-trimpath", "-buildvcs=false"}, flags, []string{"./cmd/cleat"})...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = source, os.Stdout, os.Stderr
	cmd.Env = p.environment()
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("build for %s: %w", p, err)
	}
	return nil
}

// checksums writes the artifacts' checksums in the format of sha256sum.
func (r *release) checksums() error {
	entries, err := os.ReadDir(r.out) // In the order of names.
	if err != nil {
		return err
	}
	var text strings.Builder
	for _, e := range entries {
		if e.IsDir() || e.Name() == "SHA256SUMS" {
			continue
		}
		data, err := os.ReadFile(filepath.Join(r.out, e.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&text, "%x  %s\n", sha256.Sum256(data), e.Name())
	}
	fmt.Print(text.String())
	return os.WriteFile(filepath.Join(r.out, "SHA256SUMS"), []byte(text.String()), 0o644)
}
