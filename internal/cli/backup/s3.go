package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	s3Attempts = 5
	s3Stall    = 15 * time.Second // a request fails if no byte moves for this long
)

// s3Target is a prefix in an S3 bucket.
type s3Target struct {
	bucket, prefix string
	name           string
	patience       time.Duration
	encryption     encrypt.ServerSide // nil: the bucket's default

	endpoint s3Endpoint
	options  minio.Options
	client   atomic.Pointer[minio.Client]
}

// do runs a request. If S3 answers that the bucket is in another region than the configured one, do switches to that
// region, as the AWS CLI does.
func (t *s3Target) do(request func(*minio.Client) error) error {
	err := request(t.client.Load())
	r := minio.ToErrorResponse(err)
	if r.Region == "" || r.Region == t.options.Region || r.StatusCode != http.StatusMovedPermanently && r.StatusCode != http.StatusBadRequest {
		return err
	}
	if t.connect(r.Region) != nil {
		return err
	}
	return request(t.client.Load())
}

func (t *s3Target) connect(region string) error {
	options := t.options
	options.Region = region
	client, err := t.endpoint.client(t.bucket, options)
	if err == nil {
		t.client.Store(client)
	}
	return err
}

func (t *s3Target) String() string { return t.name }

func (t *s3Target) key(name string) string { return path.Join(t.prefix, name) }

// create buffers the file in a local temporary file before uploading it. The upload can then be retried, and a slow
// upload does not stall the server that is sending the data.
func (t *s3Target) create(name string) (upload, error) {
	f, err := newTempFile()
	if err != nil {
		return nil, err
	}
	return &s3Upload{f, t, name}, nil
}

func (t *s3Target) open(ctx context.Context, name string) (body io.ReadCloser, err error) {
	err = t.do(func(c *minio.Client) (err error) {
		body, _, _, err = minio.Core{Client: c}.GetObject(ctx, t.bucket, t.key(name), minio.GetObjectOptions{})
		return err
	})
	if err != nil && minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		return nil, fs.ErrNotExist
	}
	return body, t.explain("read", name, err)
}

func (t *s3Target) list(ctx context.Context, dir string) (all []dirEntry, err error) {
	prefix := t.key(dir)
	if prefix != "" {
		prefix += "/"
	}
	err = t.do(func(c *minio.Client) error {
		all = nil
		for object := range c.ListObjectsIter(ctx, t.bucket, minio.ListObjectsOptions{Prefix: prefix}) {
			if object.Err != nil {
				return object.Err
			}
			name, dir := strings.CutSuffix(strings.TrimPrefix(object.Key, prefix), "/")
			if name != "" { // A size of 0 may also mean that the listing has none.
				all = append(all, dirEntry{name: name, size: cmp.Or(object.Size, -1), dir: dir})
			}
		}
		return nil
	})
	if err != nil {
		return nil, t.explain("list", dir+"/", err)
	}
	return all, ctx.Err()
}

func (t *s3Target) remove(ctx context.Context, name string) error {
	err := t.do(func(c *minio.Client) error {
		return c.RemoveObject(ctx, t.bucket, t.key(name), minio.RemoveObjectOptions{})
	})
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey { // Google Cloud Storage reports a missing object; AWS does not.
		return nil
	}
	return t.explain("delete", name, err)
}

// versioned reports whether the bucket is known to keep deleted objects.
func (t *s3Target) versioned(ctx context.Context) bool {
	v, err := t.client.Load().GetBucketVersioning(ctx, t.bucket)
	return err == nil && v.Enabled()
}

func (t *s3Target) explain(verb, name string, err error) error {
	if err == nil {
		return nil
	}
	e := &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("cannot %s %s in %s: %w", verb, name, t, err)}
	switch status := minio.ToErrorResponse(err).StatusCode; {
	case errors.Is(err, errNoCredentials):
		e.Code, e.Hints = cli.ExitAuth, []string{"set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY", "for a public bucket, add --no-sign-request"}
	case status == http.StatusForbidden, status == http.StatusUnauthorized:
		e.Code, e.Hints = cli.ExitAuth, []string{"check the AWS credentials and the bucket's policy"}
	case status == http.StatusNotFound:
		e.Code, e.Hints = cli.ExitNotFound, []string{"create the S3 bucket first"}
	}
	return e
}

type s3Upload struct {
	tempFile
	target *s3Target
	name   string
}

func (u *s3Upload) commit(ctx context.Context) error {
	size, err := u.Seek(0, io.SeekCurrent)
	if err != nil {
		return err
	}
	t := u.target
	return natskv.Retry{Until: time.Now().Add(t.patience), While: natskv.Recoverable}.Do(ctx, func() error {
		err := t.do(func(c *minio.Client) error {
			// A bucket with Object Lock refuses uploads without a checksum. Every S3 implementation accepts Content-MD5.
			options := minio.PutObjectOptions{SendContentMd5: true, ServerSideEncryption: t.encryption}
			_, err := c.PutObject(ctx, t.bucket, t.key(u.name), io.NewSectionReader(u.File, 0, size), size, options)
			return err
		})
		return t.explain("write", u.name, err)
	})
}
