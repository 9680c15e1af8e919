package acceptance

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// testManual follows the start of docs/go.md in a module outside the checkout.
func (c *cluster) testManual(t *testing.T) {
	checkout, module := must(filepath.Abs("../../../../.."))(t), t.TempDir()
	page := string(must(os.ReadFile(filepath.Join(checkout, "docs/go.md")))(t))
	firstBlock := func(language string) string {
		_, rest, _ := strings.Cut(page, "```"+language+"\n")
		block, _, _ := strings.Cut(rest, "```")
		return block
	}
	before, after, ok := strings.Cut(firstBlock("go"), "127.0.0.1:9001")
	equal(t, ok, true)
	check(t, os.WriteFile(filepath.Join(module, "main.go"), []byte(before+c.Node(t, "us-1").GRPC+after), 0o600))

	shell := exec.CommandContext(t.Context(), "sh", "-ec", "go mod init shop\n"+firstBlock("sh")+"go run .")
	shell.Dir, shell.Stderr = module, t.Output()
	shell.Env = append(shell.Environ(), "CHECKOUT="+checkout)
	equal(t, string(must(shell.Output())(t)), "[milk tea]\n")
}
