// Command raftyard-tiglabs checks the logs of tiglabs/raft before a migration, and takes a server back to that library.
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"unicode"

	"raftyard/tiglabs/raft"
)

const usage = `Usage:
  raftyard-tiglabs check DIR...
      Read every log of tiglabs/raft below the directories, and list those that could not be adopted.
      This changes nothing.

  raftyard-tiglabs export [--dry-run] [--skip-failed] DATA_DIR [DIR...]
      Write the logs of a stopped server to its rafts' directories, in the format of tiglabs/raft.
      DATA_DIR is the server's Config.DataDir or RAFTYARD_DATA_DIR. Each DIR is searched for directories
      that the application has renamed. Repeat the command if it was interrupted.

      --dry-run      Read every log and list what would fail, but change nothing.
      --skip-failed  Export the other rafts although some fail. You must replace the failed replicas.

The exit code is 0 on success, 1 on failure, and 2 for invalid arguments.
`

type command func(report func(raft.DirReport)) error

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(arguments []string, stdout, stderr io.Writer) (exitCode int) {
	execute, err := parse(arguments)
	if errors.Is(err, flag.ErrHelp) {
		fmt.Fprint(stdout, usage)
		return 0
	}
	if err != nil {
		fmt.Fprintf(stderr, "raftyard-tiglabs: %s; see --help\n", oneLine(err.Error()))
		return 2
	}

	err = execute(func(report raft.DirReport) {
		if report.Err != nil {
			fmt.Fprintf(stdout, "FAIL %s: %s\n", oneLine(report.Dir), oneLine(report.Err.Error()))
		} else {
			fmt.Fprintf(stdout, "ok   %s: %s\n", oneLine(report.Dir), oneLine(report.Summary))
		}
	})
	if err != nil {
		fmt.Fprintln(stderr, "raftyard-tiglabs:", oneLine(err.Error()))
		return 1
	}
	return 0
}

func parse(arguments []string) (command, error) {
	var config raft.ExportConfig
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	flags.SetOutput(io.Discard)
	flags.BoolVar(&config.DryRun, "dry-run", false, "")
	flags.BoolVar(&config.SkipFailed, "skip-failed", false, "")

	// Parse stops at the first word that is not a flag, but a --dry-run at the end must not be ignored.
	var words []string
	for len(arguments) > 0 {
		if err := flags.Parse(arguments); err != nil {
			return nil, err
		}
		if arguments = flags.Args(); len(arguments) > 0 {
			words = append(words, arguments[0])
			arguments = arguments[1:]
		}
	}

	switch {
	case len(words) > 0 && words[0] == "help":
		return nil, flag.ErrHelp
	case len(words) == 0 || words[0] != "check" && words[0] != "export":
		return nil, errors.New("the command must be check or export")
	case len(words) == 1 || words[1] == "":
		return nil, fmt.Errorf("%s needs a directory", words[0])
	case words[0] == "check":
		return func(report func(raft.DirReport)) error { return raft.CheckLogs(words[1:], report) }, nil
	}

	config.DataDir = words[1]
	config.Search = words[2:]
	return func(report func(raft.DirReport)) error { return raft.ExportLogs(config, report) }, nil
}

func oneLine(text string) string {
	if strings.ContainsFunc(text, unicode.IsControl) {
		return strconv.Quote(text)
	}
	return text
}
