// Command retention measures what a retention window costs. It overwrites random keys of a bucket with and without a
// window, and prints the servers' CPU time per put and their memory. Each bucket has its own servers, which are new in
// every round. The buckets take turns of a few thousand puts, so that changes in the speed of a shared host affect all
// of them alike.
//
//	go run ./test/retention
//	go run ./test/retention -servers 1 -engines rocksdb -windows 0,24h -keys 20000 -puts 2100000 -rounds 1 -samples 7
//
// A window that is shorter than the run shows the steady state, in which every put also drops a retained revision.
// With -samples, it also prints how the servers' memory develops as the retained revisions grow.
package main

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

var (
	servers = flag.Int("servers", 3, "number of servers and of replicas")
	engines = flag.String("engines", "rocksdb,file,memory", "storage engines")
	windows = flag.String("windows", "0,24h,2s", "retention windows; 0 is none, and ratios are to the first")
	clients = flag.Int("clients", 64, "connections, each with one put in flight")
	keys    = flag.Int("keys", 100_000, "number of keys")
	puts    = flag.Int("puts", 300_000, "measured puts")
	size    = flag.Int("size", 128, "bytes of a value")
	samples = flag.Int("samples", 0, "print the memory this many times during each run")
	rounds  = flag.Int("rounds", 3, "rounds, of which the median is printed")
)

// turnPuts is the number of puts that one bucket receives before the next one has its turn.
const turnPuts = 6400

// cost is one measurement, summed over the servers.
type cost struct {
	cpu    time.Duration // per put
	memory int64
}

func main() {
	flag.Parse()
	for engine := range strings.SplitSeq(*engines, ",") {
		if err := compare(engine, strings.Split(*windows, ",")); err != nil {
			fmt.Fprintln(os.Stderr, "retention:", err)
			os.Exit(1)
		}
	}
}

func compare(engine string, windows []string) error {
	costs := make([][]cost, len(windows))
	ratios := make([][]float64, len(windows))
	for range *rounds {
		round, err := measure(engine, windows)
		if err != nil {
			return err
		}
		for i, c := range round {
			costs[i], ratios[i] = append(costs[i], c), append(ratios[i], float64(c.cpu)/float64(round[0].cpu))
		}
	}
	for i, all := range costs {
		slices.SortFunc(all, func(a, b cost) int { return int(a.cpu - b.cpu) })
		slices.Sort(ratios[i])
		c := all[len(all)/2]
		fmt.Printf("%-8s window %-4s %5.1f us of CPU per put, %d MiB, %.2fx (%.2fx to %.2fx)\n", engine, windows[i],
			float64(c.cpu)/1000, c.memory>>20, ratios[i][len(all)/2], ratios[i][0], ratios[i][len(all)-1])
	}
	return nil
}

// measure runs one round, and returns the cost for each window.
func measure(engine string, windows []string) (costs []cost, err error) {
	buckets := make([]*bucket, len(windows))
	defer func() {
		for _, b := range buckets {
			err = errors.Join(err, b.close())
		}
	}()
	for i, window := range windows {
		buckets[i] = new(bucket)
		if err := buckets[i].open(engine, window); err != nil {
			return nil, err
		}
	}
	costs = make([]cost, len(windows))
	for i, b := range buckets {
		if err := b.load(*keys, func(_ *rand.Rand, i int) int { return i }); err != nil {
			return nil, err
		}
		costs[i].cpu = -b.cpu()
	}
	parts := max(*samples, 1)
	for part := range parts {
		done := *puts * (part + 1) / parts
		if err := overwrite(buckets, done-*puts*part/parts); err != nil {
			return nil, err
		}
		for i := 0; i < len(buckets) && *samples > 0; i++ {
			m, err := sampleMemory(buckets[i].servers)
			if err != nil {
				return nil, err
			}
			fmt.Printf("%-8s window %-4s %9d puts: %4d MiB resident, %4d MiB heap goal, %5d MiB on disk\n", engine, windows[i],
				done, m.resident>>20, m.heap>>20, m.disk>>20)
		}
	}
	for i, b := range buckets {
		costs[i].cpu = (costs[i].cpu + b.cpu()) / time.Duration(*puts)
		for _, s := range b.servers {
			resident, _ := process.RSS(s.Pid())
			costs[i].memory += resident
		}
	}
	return costs, nil
}

// overwrite makes n puts to random keys of each bucket, in turns.
func overwrite(buckets []*bucket, n int) error {
	for ; n > 0; n -= turnPuts {
		for _, b := range buckets {
			if err := b.load(min(n, turnPuts), func(random *rand.Rand, _ int) int { return random.IntN(*keys) }); err != nil {
				return err
			}
		}
	}
	return nil
}
