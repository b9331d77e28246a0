package main

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
)

func TestLicensesCoverTheConsole(t *testing.T) {
	var list, texts strings.Builder
	if err := (&release{source: ".."}).addConsoleLicenses(&list, &texts); err != nil {
		t.Fatal(err)
	}
	var console struct{ Dependencies map[string]string }
	data, _ := os.ReadFile("../internal/monitor/console/web/package.json")
	if err := json.Unmarshal(data, &console); err != nil {
		t.Fatal(err)
	}
	console.Dependencies["tweetnacl"] = "" // an indirect one
	for name, version := range console.Dependencies {
		if want := "npm " + name + " " + version; !strings.Contains(list.String(), want) || !strings.Contains(texts.String(), want) {
			t.Errorf("%s is missing", want)
		}
	}
}
