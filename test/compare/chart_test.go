package main

import (
	"encoding/xml"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

const page = "../../docs/benchmarks.md"

// The charts in the documentation match the tables beside them.
func TestPicturesAreCurrent(t *testing.T) {
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range figures {
		want, err := f.draw(string(text))
		if err != nil {
			t.Fatalf("%s: %v", f.file, err)
		}
		got, err := os.ReadFile(filepath.Join(strings.TrimSuffix(page, ".md"), f.file))
		if err != nil {
			t.Fatal(err)
		}
		if string(got) != want {
			t.Errorf("%s is not the picture of the table: go run ./test/compare -draw", f.file)
		}
		if !strings.Contains(string(text), "(benchmarks/"+f.file+")") {
			t.Errorf("the page does not show %s", f.file)
		}
	}
}

// svg holds the parts of a chart that a reader uses: labeled axes and lines.
type svg struct {
	Groups []struct {
		Class string `xml:"class,attr"`
		Grid  []struct {
			Y float64 `xml:"y1,attr"`
		} `xml:"line"`
		Text []struct {
			Class string `xml:"class,attr"`
			Label string `xml:",chardata"`
		} `xml:"text"`
		Lines []struct {
			Class    string `xml:"class,attr"`
			Polyline struct {
				Points string `xml:"points,attr"`
			} `xml:"polyline"`
		} `xml:"g"`
	} `xml:"g"`
}

// The values read from the axes equal those in the tables.
func TestLinesShowFigures(t *testing.T) {
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range figures {
		drawn, err := f.draw(string(text))
		if err != nil {
			t.Fatal(err)
		}
		var picture svg
		if err := xml.Unmarshal([]byte(drawn), &picture); err != nil {
			t.Fatalf("%s: %v", f.file, err)
		}
		for i, p := range f.panels {
			source, err := find(string(text), p.table)
			if err != nil {
				t.Fatal(err)
			}
			g := picture.Groups[i]
			var ticks []float64
			for _, label := range g.Text {
				if label.Class == "y" {
					ticks = append(ticks, axisNumber(t, label.Label))
				}
			}
			last := len(ticks) - 1
			if last < 1 || len(g.Grid) != len(ticks) {
				t.Fatalf("%s, %s: %d ticks, %d lines for them", f.file, p.title, len(ticks), len(g.Grid))
			}
			read := func(y float64) float64 {
				part := (y - g.Grid[0].Y) / (g.Grid[last].Y - g.Grid[0].Y)
				if p.log {
					return ticks[0] * math.Pow(ticks[last]/ticks[0], part)
				}
				return ticks[0] + part*(ticks[last]-ticks[0])
			}
			for j := range ticks { // The inner ticks must be placed correctly too.
				if got := read(g.Grid[j].Y); math.Abs(got-ticks[j]) > 0.01*ticks[last] {
					t.Errorf("%s, %s: the axis says %g at %g", f.file, p.title, ticks[j], got)
				}
			}
			shown := 0
			for _, line := range g.Lines {
				k, err := strconv.Atoi(strings.TrimPrefix(line.Class, "s"))
				if err != nil {
					t.Fatal(err)
				}
				var want []float64
				for _, row := range source.rows {
					if v, ok := source.value(row, p.column); ok && row[1] == contenders()[k].name {
						want = append(want, v)
					}
				}
				points := strings.Fields(line.Polyline.Points)
				if len(points) != len(want) {
					t.Fatalf("%s, %s: %d points for %d figures", f.file, p.title, len(points), len(want))
				}
				for j, point := range points {
					_, y, _ := strings.Cut(point, ",")
					at, err := strconv.ParseFloat(y, 64)
					if err != nil {
						t.Fatal(err)
					}
					// A tenth of a pixel, on an axis of either kind.
					if got := read(at); math.Abs(got-want[j]) > 0.01*want[j]+0.001*ticks[last] {
						t.Errorf("%s, %s, %s: drawn at %g, the table says %g", f.file, p.title, contenders()[k].name, got, want[j])
					}
					shown++
				}
			}
			if shown == 0 {
				t.Errorf("%s, %s: nothing is drawn", f.file, p.title)
			}
		}
	}
}

func axisNumber(t *testing.T, label string) float64 {
	digits, thousands := strings.CutSuffix(label, "k")
	v, err := strconv.ParseFloat(digits, 64)
	if err != nil {
		t.Fatal(err)
	}
	if thousands {
		v *= 1000
	}
	return v
}

func TestNumber(t *testing.T) {
	for v, want := range map[float64]string{
		0: "-", 0.00123456: "0.00123", 0.5: "0.500", 2.004: "2.00", 9.996: "10.0", 99.95: "100", 1234: "1230", 12345: "12,300", 1234567: "1,230,000",
	} {
		if got := number(v); got != want {
			t.Errorf("number(%g) = %s, want %s", v, got, want)
		}
	}
}

func TestReplace(t *testing.T) {
	old := "before\n" + opening("a") + "old\n" + closing + "between\n" + opening("b") + closing + "after\n"
	want := table{name: "b", head: []string{"x", "", "y"}, rows: [][]string{{"1", "cleat", "12,300"}}}
	got, err := replace(old, map[string]string{"a": "new\n", "b": want.markdown()})
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(got, "old") || !strings.HasPrefix(got, "before\n"+opening("a")+"\nnew\n\n"+closing+"between\n") || !strings.HasSuffix(got, closing+"after\n") {
		t.Errorf("got %q", got)
	}
	found, err := find(got, "b")
	if err != nil {
		t.Fatal(err)
	}
	if v, ok := found.value(found.rows[0], "y"); !ok || v != 12300 {
		t.Errorf("read %v from %q", v, found)
	}
	if _, err := replace(old, map[string]string{"c": ""}); err == nil {
		t.Error("a table without a place was accepted")
	}
}
