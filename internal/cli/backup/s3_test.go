//go:build unix

package backup

import (
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
)

// TestMain hides the user's AWS settings and turns off the instance metadata service, so that credentials can come
// only from what a test sets up.
func TestMain(m *testing.M) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			_ = os.Unsetenv(name)
		}
	}
	for name, value := range map[string]string{"AWS_EC2_METADATA_DISABLED": "true", "AWS_CONFIG_FILE": os.DevNull, "AWS_SHARED_CREDENTIALS_FILE": os.DevNull} {
		if err := os.Setenv(name, value); err != nil {
			panic(err)
		}
	}
	os.Exit(m.Run())
}

// serveS3 serves a directory as an S3 bucket, for reading. It cuts off the first download of every data file if cut is set.
func serveS3(t testing.TB, dir string, delay time.Duration, cut bool) *Store {
	var seen sync.Map
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		time.Sleep(delay)
		_, key, _ := strings.Cut(r.URL.Path[1:], "/")
		if prefix := r.URL.Query().Get("prefix"); r.URL.Query().Has("location") {
			fmt.Fprint(w, "<LocationConstraint/>")
		} else if key == "" {
			fmt.Fprint(w, "<ListBucketResult>")
			for _, e := range must(directory(dir).list(r.Context(), prefix)) {
				if e.dir {
					fmt.Fprintf(w, "<CommonPrefixes><Prefix>%s%s/</Prefix></CommonPrefixes>", prefix, e.name)
				} else {
					fmt.Fprintf(w, "<Contents><Key>%s%s</Key><Size>%d</Size></Contents>", prefix, e.name, e.size)
				}
			}
			fmt.Fprint(w, "</ListBucketResult>")
		} else {
			data := must(os.ReadFile(filepath.Join(dir, key)))
			w.Header().Set("Last-Modified", time.Unix(1e9, 0).UTC().Format(http.TimeFormat))
			w.Header().Set("Content-Length", fmt.Sprint(len(data)))
			if _, again := seen.LoadOrStore(key, true); cut && !again {
				data = data[:len(data)/2]
			}
			_, _ = w.Write(data)
		}
	}))
	t.Cleanup(server.Close)
	return &Store{Target: must(OpenTarget("s3://bucket", TargetOptions{Endpoint: server.URL, Unsigned: true}))}
}

func TestRestoreRetriesDownloads(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	_, step := r.follow()
	for i := range 10 {
		must(b.PutString(r.ctx, fmt.Sprint(i%4), fmt.Sprint(i)))
		step()
	}
	r.store = serveS3(t, r.dir, 0, true)
	r.expect(time.Time{}, r.dump("B"))
	if report := must(serveS3(t, r.dir, 0, true).Verify(r.ctx)); len(report.Damage) > 0 {
		t.Error(report.Damage)
	}
}

func TestS3ProfileAndUploads(t *testing.T) {
	var upload atomic.Pointer[http.Request]
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch body := string(must(io.ReadAll(r.Body))); {
		case strings.Contains(body, "role%2Fdenied"):
			w.WriteHeader(http.StatusForbidden)
			fmt.Fprint(w, "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>")
		case strings.Contains(body, "Action=AssumeRole"):
			fmt.Fprint(w, `<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ROLEKEY</AccessKeyId><SecretAccessKey>s</SecretAccessKey>
				<SessionToken>t</SessionToken><Expiration>2200-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>`)
		case r.URL.Query().Has("versioning"):
			fmt.Fprint(w, "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
		case r.URL.Query().Has("location"):
			fmt.Fprint(w, "<LocationConstraint/>")
		case strings.HasPrefix(r.URL.Path, "/moved/") && !strings.Contains(r.Header.Get("Authorization"), "/us-west-2/"):
			w.Header().Set("X-Amz-Bucket-Region", "us-west-2")
			w.WriteHeader(http.StatusMovedPermanently)
		default:
			upload.Store(r)
		}
	}))
	defer server.Close()
	config := filepath.Join(t.TempDir(), "config")
	text := "[profile base]\naws_access_key_id = BASEKEY\naws_secret_access_key = s\n[profile empty]\nendpoint_url = " + server.URL + "\n"
	for _, role := range []string{"writer", "denied"} {
		text += fmt.Sprintf("[profile %s]\nregion = eu-north-1\nendpoint_url = %s\nsource_profile = base\nrole_arn = arn:aws:iam::1:role/%[1]s\n", role, server.URL)
	}
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("AWS_CONFIG_FILE", config)
	t.Setenv("AWS_ENDPOINT_URL_STS", server.URL)
	write := func(profile, bucket string) (*Store, error) {
		t.Setenv("AWS_PROFILE", profile)
		upload.Store(nil)
		target, err := OpenTarget("s3://"+bucket, TargetOptions{KMSKey: "alias/backups"})
		if err != nil {
			return nil, err
		}
		if endpoint := target.(*s3Target).client.Load().EndpointURL().String(); endpoint != server.URL { // before any request
			t.Fatalf("the endpoint is %s", endpoint)
		}
		return &Store{Target: target}, writeRecord(t.Context(), target, "file", 1)
	}

	for bucket, region := range map[string]string{"bucket": "eu-north-1", "moved": "us-west-2"} {
		store, err := write("writer", bucket)
		if err != nil {
			t.Fatal(err)
		}
		sum, h := md5.Sum(seal(formatBase, []byte("1"))), upload.Load().Header
		if auth := h.Get("Authorization"); !strings.Contains(auth, "ROLEKEY/") || !strings.Contains(auth, "/"+region+"/") ||
			h.Get("Content-Md5") != base64.StdEncoding.EncodeToString(sum[:]) ||
			h.Get("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id") != "alias/backups" || !store.KeepsDeleted(t.Context()) {
			t.Errorf("%s: %v", bucket, h)
		}
	}
	for _, profile := range []string{"denied", "empty", "absent"} {
		if _, err := write(profile, "bucket"); cli.ExitCode(err) != cli.ExitAuth || upload.Load() != nil {
			t.Errorf("profile %s: %v, sent %v", profile, err, upload.Load())
		}
	}
}

func TestProbeNeedsToListAndWriteButNotToDelete(t *testing.T) {
	for denied, passes := range map[string]bool{http.MethodGet: false, http.MethodPut: false, http.MethodDelete: true} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Query().Has("location"):
				fmt.Fprint(w, "<LocationConstraint/>")
			case r.Method == denied:
				w.WriteHeader(http.StatusForbidden)
			case r.Method == http.MethodGet:
				fmt.Fprint(w, "<ListBucketResult/>")
			}
		}))
		t.Cleanup(server.Close)
		s := &Store{Target: must(OpenTarget("s3://bucket/prod", TargetOptions{Endpoint: server.URL, Unsigned: true}))}
		if err := s.Probe(t.Context()); (err == nil) != passes {
			t.Errorf("without %s: %v", denied, err)
		}
	}
}
