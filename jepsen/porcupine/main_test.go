package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
)

// Checks 40 writes that time out, followed by reads that return the given values.
func readsAfterTimeouts(t *testing.T, values ...string) porcupine.CheckResult {
	var lines []string
	add := func(kind string, process int, f string, value any) {
		lines = append(lines, fmt.Sprintf("{:index %d, :type :%s, :process %d, :f :%s, :value [0 %v]}", len(lines), kind, process, f, value))
	}
	for process := 1; process <= 40; process++ {
		add("invoke", process, "write", process)
		add("info", process, "write", process)
	}
	for _, value := range values {
		add("invoke", 0, "read", "nil")
		add("ok", 0, "read", value)
	}
	path := filepath.Join(t.TempDir(), "history.edn")
	if err := os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	history, err := read(path)
	if err != nil {
		t.Fatal(err)
	}
	return porcupine.CheckOperationsTimeout(model, history, 20*time.Second)
}

func TestManyWritesOfUnknownOutcomeAreDecided(t *testing.T) {
	for reads, expected := range map[string]porcupine.CheckResult{
		"nil 7 3": porcupine.Ok,
		"7 3 7":   porcupine.Illegal,
		"7 nil":   porcupine.Illegal,
		"41":      porcupine.Illegal,
	} {
		if verdict := readsAfterTimeouts(t, strings.Fields(reads)...); verdict != expected {
			t.Errorf("reads %s: expected %s, got %s", reads, expected, verdict)
		}
	}
}
