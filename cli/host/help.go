package host

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// annotationDaemon marks flags that configure the daemon. Help lists them in a separate section.
const annotationDaemon = "colloid_daemon"

// markDaemonFlags marks all flags defined so far as daemon flags.
func markDaemonFlags(flags *pflag.FlagSet) {
	flags.VisitAll(func(f *pflag.Flag) { _ = flags.SetAnnotation(f.Name, annotationDaemon, []string{"true"}) })
}

// flagsOfHelp is the flags section of cobra's usage template.
const flagsOfHelp = "Flags:\n{{.LocalFlags.FlagUsages | trimTrailingWhitespaces}}"

// SplitHelp changes the usage template to list daemon flags in a separate section.
func SplitHelp(root *cobra.Command) {
	text := root.UsageTemplate()
	if !strings.Contains(text, flagsOfHelp) {
		panic("cli: cobra's usage template has no flags section: " + text)
	}
	root.SetUsageTemplate(strings.Replace(text, flagsOfHelp, "{{colloidFlags .LocalFlags | trimTrailingWhitespaces}}", 1))
}

func init() { cobra.AddTemplateFunc("colloidFlags", FlagSections) } // cobra only has global template functions

// FlagSections returns the command's flags, formatted under their headings.
func FlagSections(all *pflag.FlagSet) string {
	own, daemon := pflag.NewFlagSet("", pflag.ContinueOnError), pflag.NewFlagSet("", pflag.ContinueOnError)
	all.VisitAll(func(f *pflag.Flag) {
		if _, is := f.Annotations[annotationDaemon]; is {
			daemon.AddFlag(f)
		} else {
			own.AddFlag(f)
		}
	})

	text := "Flags:\n" + own.FlagUsages()
	if daemon.HasAvailableFlags() {
		text += "\nDaemon Flags:\n" + daemon.FlagUsages()
	}

	return text
}
