// Command man writes the manual pages and shell completions of colloid below the directory given as its argument,
// which stands for /usr/share.
package main

import (
	"errors"
	"log"
	"os"
	"path/filepath"

	"github.com/spf13/cobra/doc"

	"colloid.net/cli"
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: man DIRECTORY")
	}

	in := func(directory string) string {
		directory = filepath.Join(os.Args[1], directory)
		if err := os.MkdirAll(directory, 0o755); err != nil {
			log.Fatal(err)
		}
		return directory
	}

	root := cli.Commands()
	root.DisableAutoGenTag = true
	err := errors.Join(
		doc.GenManTree(root, &doc.GenManHeader{Source: "Colloid", Manual: "Colloid Manual"}, in("man/man1")),
		root.GenBashCompletionFileV2(in("bash-completion/completions")+"/colloid", true),
		root.GenZshCompletionFile(in("zsh/site-functions")+"/_colloid"),
		root.GenFishCompletionFile(in("fish/vendor_completions.d")+"/colloid.fish", true),
	)
	if err != nil {
		log.Fatal(err)
	}
}
