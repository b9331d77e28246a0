package backup

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/encrypt"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/wholefile"
)

// The AWS SDK resolves profiles, roles and endpoints, so that they behave as in the AWS CLI. The requests go through
// minio-go, which is much smaller than the SDK's S3 client.

const credentialsWait = time.Minute

var errNoCredentials = &natskv.Kind{Class: natskv.ClassDenied, Text: "no usable AWS credentials"}

func openS3(location string, o TargetOptions) (Target, error) {
	bucket, prefix, _ := strings.Cut(location, "/")
	if bucket == "" || strings.ContainsAny(bucket, "@:") || strings.Contains(prefix, "?") {
		return nil, cli.Usagef("invalid S3 target: use s3://bucket/prefix, with credentials in the environment and the server in --endpoint")
	}
	t := &s3Target{bucket: bucket, prefix: strings.Trim(prefix, "/"), patience: o.Patience}
	t.name = "s3://" + path.Join(bucket, t.prefix)
	var err error
	if t.encryption, err = serverSideEncryption(o); err != nil {
		return nil, err
	}
	// This reads only the environment and files. The default region is for assuming a role.
	cfg, err := config.LoadDefaultConfig(context.Background(), config.WithDefaultRegion("us-east-1"))
	if err != nil {
		return nil, &cli.Error{Code: cli.ExitAuth, Err: fmt.Errorf("cannot load the AWS configuration: %w", err)}
	}
	set := s3SettingsOf(&cfg)
	secure := true
	t.endpoint = s3Endpoint{fips: set.fips, dualStack: set.dualStack}
	if custom := cmp.Or(o.Endpoint, set.endpoint); custom != "" {
		u, err := url.Parse(custom)
		if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || u.User != nil || strings.Trim(u.Path, "/") != "" {
			return nil, cli.Usagef("invalid S3 endpoint: use http://HOST:PORT or https://HOST:PORT")
		}
		t.endpoint.explicit, t.name, secure = u, t.name+" at "+u.Host, u.Scheme == "https"
	}
	transport, err := s3Transport(secure, set.caBundle)
	if err != nil {
		return nil, err
	}
	creds := credentials.New(sdkCredentials{cfg.Credentials})
	if o.Unsigned {
		creds = credentials.NewStaticV4("", "", "")
	}
	t.options = minio.Options{Creds: creds, Secure: secure, Transport: outcomeTransport{transport}, MaxRetries: s3Attempts, Region: set.region}
	if t.options.BucketLookup, err = addressingStyle(set.profile); err != nil {
		return nil, err
	}
	return t, t.connect(set.region)
}

// s3Settings are empty where neither the environment nor the profile has a value.
type s3Settings struct {
	profile, region, endpoint, caBundle string

	fips      bool
	dualStack aws.DualStackEndpointState
}

func s3SettingsOf(cfg *aws.Config) s3Settings {
	var env config.EnvConfig
	var profile config.SharedConfig
	for _, source := range cfg.ConfigSources {
		switch source := source.(type) {
		case config.EnvConfig:
			env = source
		case config.SharedConfig:
			profile = source
		}
	}
	set := s3Settings{region: cmp.Or(env.Region, profile.Region), caBundle: cmp.Or(env.CustomCABundle, profile.CustomCABundle)}
	set.profile, set.dualStack = env.SharedConfigProfile, cmp.Or(env.UseDualStackEndpoint, profile.UseDualStackEndpoint)
	set.fips = cmp.Or(env.UseFIPSEndpoint, profile.UseFIPSEndpoint) == aws.FIPSEndpointStateEnabled
	if ignore := cmp.Or(env.IgnoreConfiguredEndpoints, profile.IgnoreConfiguredEndpoints); ignore == nil || !*ignore {
		service, _, _ := profile.GetServiceBaseEndpoint(context.Background(), "S3") // It only looks up a map.
		set.endpoint = cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), env.BaseEndpoint, service, profile.BaseEndpoint)
	}
	return set
}

func serverSideEncryption(o TargetOptions) (encrypt.ServerSide, error) {
	switch {
	case o.SSE == "aws:kms", o.SSE == "" && o.KMSKey != "":
		return encrypt.NewSSEKMS(o.KMSKey, nil)
	case o.SSE == "AES256" && o.KMSKey == "":
		return encrypt.NewSSE(), nil
	case o.SSE != "":
		return nil, cli.Usagef("invalid --sse %q: use AES256, or aws:kms with an optional --sse-kms-key-id", o.SSE)
	}
	return nil, nil
}

// sdkCredentials passes the SDK's credentials to minio-go. The SDK caches and refreshes them.
type sdkCredentials struct{ provider aws.CredentialsProvider }

func (sdkCredentials) IsExpired() bool { return true }

func (c sdkCredentials) RetrieveWithCredContext(*credentials.CredContext) (credentials.Value, error) {
	return c.Retrieve()
}

func (c sdkCredentials) Retrieve() (credentials.Value, error) {
	ctx, cancel := context.WithTimeout(context.Background(), credentialsWait)
	defer cancel()
	v, err := c.provider.Retrieve(ctx)
	if err != nil {
		return credentials.Value{}, fmt.Errorf("%w: %w", errNoCredentials, err)
	}
	return credentials.Value{AccessKeyID: v.AccessKeyID, SecretAccessKey: v.SecretAccessKey, SessionToken: v.SessionToken,
		SignerType: credentials.SignatureV4}, nil
}

func s3Transport(secure bool, caBundle string) (*http.Transport, error) {
	transport, err := minio.DefaultTransport(secure)
	if err != nil {
		return nil, err
	}
	transport.MaxIdleConnsPerHost = requestsMax
	transport.ResponseHeaderTimeout = 0 // It would start while the request is still in the kernel's queue; see stallConn.
	transport.DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := (&net.Dialer{Timeout: s3Stall}).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return &stallConn{Conn: conn, limit: s3Stall}, nil
	}
	if secure && caBundle != "" {
		pem, err := wholefile.Read(caBundle)
		if err != nil {
			return nil, fmt.Errorf("read the AWS CA bundle: %w", err)
		}
		transport.TLSClientConfig.RootCAs = x509.NewCertPool()
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("the AWS CA bundle %s contains no certificate", caBundle)
		}
	}
	return transport, nil
}
