package backup

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/cleatkv/cleat/internal/cli"
)

const (
	s3Attempts = 5
	s3Stall    = 15 * time.Second // a request fails if no byte moves for this long
)

// s3Target is a prefix in an S3 bucket.
type s3Target struct {
	client         *minio.Client
	bucket, prefix string
	name           string
	patience       time.Duration
}

func openS3(location string, o TargetOptions) (Target, error) {
	bucket, prefix, _ := strings.Cut(location, "/")
	if bucket == "" || strings.ContainsAny(bucket, "@:") || strings.Contains(prefix, "?") {
		return nil, cli.Usagef("invalid S3 target: use s3://bucket/prefix, with credentials in the environment and the server in --endpoint")
	}
	t := &s3Target{bucket: bucket, prefix: strings.Trim(prefix, "/"), patience: o.Patience}
	t.name = "s3://" + path.Join(bucket, t.prefix)
	endpoint := &url.URL{Scheme: "https", Host: "s3.amazonaws.com"}
	if custom := cmp.Or(o.Endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL")); custom != "" {
		u, err := url.Parse(custom)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" {
			return nil, cli.Usagef("invalid S3 endpoint: use http://HOST:PORT or https://HOST:PORT")
		}
		endpoint, t.name = u, t.name+" at "+u.Host
	}
	transport, err := s3Transport(endpoint.Scheme == "https")
	if err != nil {
		return nil, err
	}
	t.client, err = minio.New(endpoint.Host, &minio.Options{
		Creds: s3Credentials(), Secure: endpoint.Scheme == "https", Transport: transport, MaxRetries: s3Attempts,
		Region: cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")),
	})
	return t, err
}

// s3Credentials tries the environment, the shared credentials file, and then the role of the pod, task or instance.
func s3Credentials() *credentials.Credentials {
	providers := []credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}}
	role := cmp.Or(os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE"), os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
		os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI"))
	if role != "" || !strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true") {
		providers = append(providers, &credentials.IAM{})
	}
	return credentials.NewChainCredentials(providers)
}

func s3Transport(secure bool) (*http.Transport, error) {
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := (&net.Dialer{Timeout: s3Stall}).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return stallConn{conn}, nil
	}
	if bundle := os.Getenv("AWS_CA_BUNDLE"); secure && bundle != "" {
		pem, err := os.ReadFile(bundle)
		if err != nil {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %w", err)
		}
		if transport.TLSClientConfig.RootCAs = x509.NewCertPool(); !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("AWS_CA_BUNDLE: %s contains no certificate", bundle)
		}
	}
	return transport, nil
}

// stallConn is a connection that times out when no data moves. A limit on a request's total duration would not work,
// because backup files can have any size.
type stallConn struct{ net.Conn }

func (c stallConn) Read(b []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(s3Stall)) // If the connection is closed, the next call reports it.
	return c.Conn.Read(b)
}

func (c stallConn) Write(b []byte) (int, error) {
	_ = c.SetDeadline(time.Now().Add(s3Stall))
	return c.Conn.Write(b)
}

func (t *s3Target) String() string { return t.name }

func (t *s3Target) key(name string) string { return path.Join(t.prefix, name) }

// create buffers the file in a local temporary file before uploading it. The upload can then be retried, and a slow
// upload does not stall the server that is sending the data.
func (t *s3Target) create(name string) (upload, error) {
	f, err := os.CreateTemp("", "cleat-backup-")
	if err != nil {
		return nil, err
	}
	// Unlink now, so that a killed process leaves no file behind. If this fails, discard removes the file.
	_ = os.Remove(f.Name())
	return &s3Upload{f, t, name}, nil
}

func (t *s3Target) open(ctx context.Context, name string) (io.ReadCloser, error) {
	body, _, _, err := minio.Core{Client: t.client}.GetObject(ctx, t.bucket, t.key(name), minio.GetObjectOptions{})
	if err != nil && minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil, fs.ErrNotExist
	}
	return body, t.explain("read", name, err)
}

func (t *s3Target) list(ctx context.Context, dir string) (names []string, err error) {
	prefix := t.key(dir)
	if prefix != "" {
		prefix += "/"
	}
	for object := range t.client.ListObjectsIter(ctx, t.bucket, minio.ListObjectsOptions{Prefix: prefix}) {
		if object.Err != nil {
			return nil, t.explain("list", dir+"/", object.Err)
		}
		if name := strings.Trim(strings.TrimPrefix(object.Key, prefix), "/"); name != "" {
			names = append(names, name)
		}
	}
	return names, ctx.Err()
}

func (t *s3Target) remove(ctx context.Context, name string) error {
	return t.explain("delete", name, t.client.RemoveObject(ctx, t.bucket, t.key(name), minio.RemoveObjectOptions{}))
}

func (t *s3Target) explain(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	e := &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("cannot %s %s in %s: %w", verb, name, t, err)}
	switch minio.ToErrorResponse(err).StatusCode {
	case http.StatusForbidden, http.StatusUnauthorized:
		e.Code, e.Hints = cli.ExitAuth, []string{"check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the bucket's policy"}
	case http.StatusNotFound:
		e.Code, e.Hints = cli.ExitNotFound, []string{"create the S3 bucket first"}
	}
	return e
}

type s3Upload struct {
	*os.File
	target *s3Target
	name   string
}

func (u *s3Upload) commit(ctx context.Context) error {
	size, err := u.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	t := u.target
	for end := time.Now().Add(t.patience); ; {
		_, err := t.client.PutObject(ctx, t.bucket, t.key(u.name), io.NewSectionReader(u.File, 0, size), size, minio.PutObjectOptions{})
		if err = t.explain("write", u.name, err); cli.ExitCode(err) != cli.ExitUnavailable || time.Now().After(end) {
			return err
		}
		if !pause(ctx, retryPause) {
			return errors.Join(err, ctx.Err())
		}
	}
}

func (u *s3Upload) discard() {
	_ = u.Close()
	_ = os.Remove(u.Name())
}
