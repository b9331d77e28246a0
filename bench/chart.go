//go:build linux

package main

import (
	"bytes"
	"errors"
	"image/color"
	"os"
	"slices"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/text"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgsvg"
)

// theme has the colors of a chart. Each has its own background, so that it is legible on any page.
type theme struct {
	suffix                  string // of the file's name
	paper, ink, peer, cleat color.Color
}

var themes = []theme{
	{"", rgb(0xffffff), rgb(0x1f2328), rgb(0xc8d1da), rgb(0x54aeff)},
	{"-dark", rgb(0x0d1117), rgb(0xf0f6fc), rgb(0x4a525c), rgb(0x1f6feb)},
}

func rgb(v uint32) color.Color { return color.RGBA{uint8(v >> 16), uint8(v >> 8), uint8(v), 0xff} }

const (
	panelWidth, panelHeight = vg.Length(310), vg.Length(96)
	labelRoom               = 1.34 // the axis is this much longer than the longest whisker, for the figure after it
)

// writeCharts draws a table in each theme, to stem.svg and stem-dark.svg.
func (r *results) writeCharts(stem string, t table) error {
	for _, th := range themes {
		svg, err := r.chart(t, th)
		if err == nil {
			err = os.WriteFile(stem+th.suffix+".svg", svg, 0o644)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// chart draws a panel with its own scale for each row of a table, in one column, so that a phone can show the text.
func (r *results) chart(t table, th theme) ([]byte, error) {
	rows := len(t.rows)
	svg := vgsvg.New(panelWidth, vg.Length(rows)*panelHeight)
	canvas := draw.New(svg)
	canvas.SetColor(th.paper)
	canvas.Fill(canvas.Rectangle.Path())
	tiles := draw.Tiles{Rows: rows, Cols: 1, PadY: 14, PadLeft: 10, PadRight: 10, PadTop: 10, PadBottom: 6}
	for i, row := range t.rows {
		p, err := r.panel(row, th)
		if err != nil {
			return nil, err
		}
		p.Draw(tiles.At(canvas, 0, i))
	}
	var out bytes.Buffer
	_, err := svg.WriteTo(&out)
	// The font is not embedded, and Arial has the same metrics.
	return bytes.ReplaceAll(out.Bytes(), []byte("font-family:Liberation Sans"), []byte("font-family:Liberation Sans,Arial,sans-serif")), err
}

// panel draws a bar for each system's median, with a whisker for the range of its rounds.
func (r *results) panel(row row, th theme) (*plot.Plot, error) {
	style := func(s *text.Style) {
		s.Color, s.Font = th.ink, font.Font{Typeface: "Liberation", Variant: "Sans", Size: 10}
	}
	p := plot.New()
	p.BackgroundColor, p.Title.Text, p.Title.Padding = th.paper, row.title+" (less is better)", 4
	if row.metric == rate {
		p.Title.Text = row.title
	}
	style(&p.Title.TextStyle)
	style(&p.Y.Tick.Label)
	p.Title.TextStyle.Font.Size = 11

	var whiskers struct {
		plotter.XYs
		plotter.XErrors
	}
	var names []string
	var figures plotter.XYLabels
	longest := 0.0
	for _, s := range slices.Backward(r.published()) {
		y, samples := float64(len(names)), r.of(row, s).sorted()
		names = append(names, s.name)
		if len(samples) == 0 {
			figures.XYs, figures.Labels = append(figures.XYs, plotter.XY{Y: y}), append(figures.Labels, absence(row, s))
			continue
		}
		middle, low, high := median(samples), samples[0], samples[len(samples)-1]
		bar, err := plotter.NewBarChart(plotter.Values{middle}, 12)
		if err != nil {
			return nil, err
		}
		bar.Horizontal, bar.XMin, bar.Color, bar.LineStyle.Width = true, y, th.peer, 0
		if s.kind == cleat {
			bar.Color = th.cleat
		}
		p.Add(bar)
		whiskers.XYs = append(whiskers.XYs, plotter.XY{X: middle, Y: y})
		whiskers.XErrors = append(whiskers.XErrors, struct{ Low, High float64 }{middle - low, high - middle})
		figures.XYs, figures.Labels = append(figures.XYs, plotter.XY{X: high, Y: y}), append(figures.Labels, figure(middle))
		longest = max(longest, high)
	}
	ranges, rangesErr := plotter.NewXErrorBars(whiskers)
	labels, labelsErr := plotter.NewLabels(figures)
	if err := errors.Join(rangesErr, labelsErr); err != nil {
		return nil, err
	}
	ranges.Color, ranges.Width, ranges.CapWidth = th.ink, 0.75, 5
	labels.Offset.X = 5
	for i := range labels.TextStyle {
		style(&labels.TextStyle[i])
		labels.TextStyle[i].YAlign = text.YCenter
	}
	p.Add(ranges, labels)
	p.NominalY(names...)
	p.Y.Padding = 18 // A reader without the font gets a wider one.
	p.HideX()
	p.X.Min, p.X.Max, p.Y.Min, p.Y.Max = 0, longest*labelRoom, 0, float64(len(names)-1)
	return p, nil
}
