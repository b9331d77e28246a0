//go:build linux

package guide

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/process"
)

// Each program completes an example of connect.md, and prints the reply to a request that needs the login.
var connectPrograms = map[string]struct{ file, command, text string }{
	"go": {"connect.go", "go run connect.go", `package main
import ("fmt"; "os"; "time"; "github.com/cleatkv/cleat/cleatkv"; "github.com/nats-io/nats.go")
func main() {
	%s
	if err != nil { panic(err) }
	reply, err := nc.Request("$JS.API.INFO", nil, time.Minute)
	if err != nil { panic(err) }
	fmt.Println(string(reply.Data))
}`},
	"js": {"connect.mjs", "node connect.mjs", `%s
console.log((await nc.request("$JS.API.INFO", "", { timeout: 60000 })).string());
await nc.close();`},
	"python": {"connect.py", "python3 connect.py", `import asyncio
async def main():
    %s
    print((await nc.request("$JS.API.INFO", timeout=60)).data.decode())
    await nc.close()
asyncio.run(main())`},
}

func TestConnectToProduction(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/connect.md")
	if err != nil {
		t.Fatal(err)
	}
	c, r := process.Start(t, process.Options{}), newReader(t)
	r.env = append(r.env, "NATS_URL="+c.URLs(0), "NATS_USER="+process.App, "NATS_PASSWORD="+process.Password)
	blocks := []block{{language: "sh", text: fmt.Sprintf("cp %q .", filepath.Join(c.Dir, "prod", "ca.pem"))}}
	examples := slices.DeleteFunc(fence.FindAllStringSubmatch(string(page), -1), func(example []string) bool {
		return example[1] == "rust" || example[1] == "java" // compat runs them.
	})
	if len(examples) != len(connectPrograms) {
		t.Fatalf("the page has %d examples", len(examples))
	}
	forAddresses := regexp.MustCompile(`tls_hostname="\w+"`).FindString(string(page))
	for _, example := range examples {
		p := connectPrograms[example[1]]
		code := strings.NewReplacer("tls=", forAddresses+", tls=", "\n", "\n    ").Replace(example[3])
		r.write(p.file, fmt.Sprintf(p.text, code))
		blocks = append(blocks, block{language: "sh", text: p.command}, block{language: "output", text: `..."streams":0...`})
	}
	for _, b := range blocks {
		r.follow(b)
	}
}
