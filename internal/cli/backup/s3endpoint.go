package backup

import (
	"cmp"
	"net/url"
	"os"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/minio/minio-go/v7"
	"gopkg.in/ini.v1"

	"github.com/cleatkv/cleat/internal/cli"
)

// s3Endpoint selects the host that receives the requests.
type s3Endpoint struct {
	explicit  *url.URL // nil: derive it from the region
	fips      bool
	dualStack aws.DualStackEndpointState
}

// client returns a client for a bucket in o.Region.
func (e s3Endpoint) client(bucket string, o minio.Options) (*minio.Client, error) {
	host, dualStack := "s3.amazonaws.com", e.dualStack != aws.DualStackEndpointStateDisabled
	switch region := cmp.Or(o.Region, "us-east-1"); {
	case e.explicit != nil:
		host, dualStack = e.explicit.Host, strings.Contains(e.explicit.Host, ".dualstack.")
	case e.fips && e.dualStack == aws.DualStackEndpointStateEnabled:
		host = "s3-fips.dualstack." + region + ".amazonaws.com"
	case e.fips:
		host = "s3-fips." + region + ".amazonaws.com"
	}
	client, err := minio.New(host, &o)
	if err != nil {
		return nil, err
	}
	client.SetS3EnableDualstack(dualStack)
	// minio-go replaces an AWS host with the region's, unless it is set as the accelerated one. That setting has no other
	// effect, but it rejects bucket names with dots.
	if (e.explicit != nil || e.fips) && !strings.Contains(bucket, ".") {
		client.SetS3TransferAccelerate(host)
	}
	return client, nil
}

// addressingStyle reads s3.addressing_style from the AWS profile. The AWS CLI supports it, but the SDK does not.
func addressingStyle(profile string) (minio.BucketLookupType, error) {
	options := ini.LoadOptions{Loose: true, AllowNestedValues: true, SkipUnrecognizableLines: true}
	file, err := ini.LoadSources(options, cmp.Or(os.Getenv("AWS_CONFIG_FILE"), config.DefaultSharedConfigFilename()))
	if err != nil {
		return minio.BucketLookupAuto, nil // The SDK has already accepted or skipped the file.
	}
	section := "profile " + cmp.Or(profile, "default")
	if section == "profile default" && !file.HasSection(section) {
		section = "default"
	}
	for _, line := range file.Section(section).Key("s3").NestedValues() {
		name, value, _ := strings.Cut(line, "=")
		if strings.TrimSpace(name) != "addressing_style" {
			continue
		}
		styles := map[string]minio.BucketLookupType{"auto": minio.BucketLookupAuto, "path": minio.BucketLookupPath, "virtual": minio.BucketLookupDNS}
		style, ok := styles[strings.TrimSpace(value)]
		if !ok {
			return style, cli.Usagef("invalid addressing_style %q in the AWS profile: use auto, path or virtual", strings.TrimSpace(value))
		}
		return style, nil
	}
	return minio.BucketLookupAuto, nil
}
