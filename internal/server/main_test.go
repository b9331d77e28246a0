package server

import (
	"testing"

	"github.com/cleatkv/cleat/test/effort"
)

func TestMain(m *testing.M) {
	effort.Overlap()
	m.Run()
}
