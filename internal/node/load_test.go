package node

import (
	"fmt"
	"io"
	"regexp"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// bucketCounts returns the sum of a bucket's series on servers 1 to 3, and their number.
func (c *testCluster) bucketCounts(metric, bucket string) (sum, series int) {
	c.t.Helper()
	client := c.httpClient()
	line := regexp.MustCompile(fmt.Sprintf(`(?m)^%s\{account="\$G",bucket=%q,.*\} (\d+)$`, metric, bucket))
	for i := 1; i <= 3; i++ {
		resp, err := client.Get(fmt.Sprintf("http://10.0.0.%d:8222/metrics", i))
		if err != nil {
			c.t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		for _, m := range line.FindAllStringSubmatch(string(body), -1) {
			n, _ := strconv.Atoi(m[1])
			sum, series = sum+n, series+1
		}
	}
	return sum, series
}

func TestEachOperationIsCountedOnceForItsBucket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := newTestCluster(t), t.Context()
		for i := 1; i <= 3; i++ {
			c.start(i, fmt.Sprintf("%s\nhttp: \"10.0.0.%d:8222\"\nkv { min_replicas: 1 }", storeInData, i), 1, 2, 3)
		}
		time.Sleep(10 * time.Second)
		_, js := c.connect(1)
		for bucket, replicas := range map[string]int{"one": 1, "three": 3, "idle": 1} {
			declare(t, js, jetstream.KeyValueConfig{Bucket: bucket, Replicas: replicas})
		}
		for _, bucket := range []string{"one", "three"} {
			for i := 1; i <= 3; i++ {
				_, js := c.connect(i)
				b, err := js.KeyValue(ctx, bucket)
				if err != nil {
					t.Fatal(err)
				}
				b.Put(ctx, "k", nil)
				b.Get(ctx, "k")
				b.Delete(ctx, "k")
				b.Purge(ctx, "k")
				b.Get(ctx, "missing")
			}
			gets, _ := c.bucketCounts("kv_bucket_gets_total", bucket)
			writes, _ := c.bucketCounts("kv_bucket_writes_total", bucket)
			if gets != 6 || writes != 9 {
				t.Errorf("bucket %s has %d gets and %d writes, want 6 and 9", bucket, gets, writes)
			}
		}
		if sum, series := c.bucketCounts("kv_bucket_writes_total", "idle"); sum != 0 || series != 1 {
			t.Errorf("an unused bucket with one replica has %d writes in %d series", sum, series)
		}
		if err := js.DeleteKeyValue(ctx, "one"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		if _, series := c.bucketCounts("kv_bucket_writes_total", "one"); series != 0 {
			t.Errorf("a deleted bucket has %d series", series)
		}
	})
}
