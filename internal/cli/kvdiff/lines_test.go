package kvdiff

import (
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

func pack(t *testing.T, tree archive.Tree) []byte {
	value, err := tree.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return value
}

func file(text string) archive.Entry { return archive.Entry{Kind: archive.File, Data: []byte(text)} }

func TestArchivesAreComparedFileByFile(t *testing.T) {
	before := pack(t, archive.Tree{"a": file("1\n2\n"), "gone": file("x\n"), "run": file("x"), "same": file("s"), "bin": file("\xff")})
	after := pack(t, archive.Tree{"a": file("1\n3\n"), "new\n": {Kind: archive.Directory}, "same": file("s"), "bin": file("\xfe\xff"),
		"run": {Kind: archive.Executable, Data: []byte("x")}})
	var out strings.Builder
	Write(&out, Side{"B/k", before, true}, Side{"dir/", after, true})
	if want := `diff B/k/a dir/a
--- B/k/a
+++ dir/a
@@ -1,2 +1,2 @@
 1
-2
+3
diff B/k/bin dir/bin
--- B/k/bin
+++ dir/bin
Values differ: 1 byte, 2 bytes
diff B/k/gone /dev/null
deleted file
--- B/k/gone
+++ /dev/null
@@ -1,1 +0,0 @@
-x
diff /dev/null dir/new\n
new directory
diff B/k/run dir/run
file becomes executable
`; out.String() != want {
		t.Errorf("the diff is\n%s", &out)
	}
	want := `a:|@@ -1,2 +1,2 @@| 1|-2|+3|bin:|Values differ: 1 byte, 2 bytes|gone: deleted file|@@ -1,1 +0,0 @@|-x|` +
		`new\n: new directory|run: file becomes executable`
	if got := strings.Join(Preview(before, after), "|"); got != want {
		t.Errorf("the preview is %s", got)
	}
}

func TestPreview(t *testing.T) {
	long, shown := strings.Repeat("é", 500), "..."+strings.Repeat("é", 30)
	for _, c := range []struct{ before, after, want string }{
		{"a", "b\n", ""},
		{"\xff\n\n", "a\nb\n", ""},
		{"a\nb\n", "a\n\x1b[2J\r\n", `@@ -1,2 +1,2 @@| a|-b|+\x1b[2J\x0d`},
		{"a\n\nb", "a\n\nb\n", "Values differ: 4 bytes, 5 bytes"},
		{long + "old", long + "new", "@@ -1,1 +1,1 @@|-" + shown + "old|+" + shown + "new"},
		{"", strings.Repeat("x\n", 100), "@@ -0,0 +1,100 @@|" + strings.Repeat("+x|", 59) + "... and 41 more lines; cleat kv diff shows all"},
	} {
		if got := strings.Join(Preview([]byte(c.before), []byte(c.after)), "|"); got != c.want {
			t.Errorf("%.20q to %.20q: got %q, want %q", c.before, c.after, got, c.want)
		}
	}
	if got := Preview(nil, []byte("a\nb\n")); got != nil {
		t.Errorf("a new value has the preview %q", got)
	}
}
