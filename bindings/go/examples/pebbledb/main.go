// Pebbledb is a replicated, range-partitioned key-value database on Pebble. Install the library as docs/library/go.md
// describes, and run one of these commands in this directory:
//
//	go run .               # start three nodes, fill them until they split, and add a fourth node
//	go run . node --help   # run one node
//	go run . recover help  # rebuild a cluster from its stopped nodes, each with "recover --dir DIRECTORY"
//
// With the zstd development package installed, "-tags external_libzstd" shortens the first build.
//
// A client sends one request per line, such as "put pear green" or "scan 10". Each reply is one line that starts with
// "ok", "error" or "unknown". The last means that the request may have taken effect, or still may. The request
// "backup" writes the file "backup" in the node's directory, and "restore" loads that file into a new cluster.
//
// To build your own database, start with commands.go. The module raftyard/pebblestore does the rest.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"raftyard"
)

func main() {
	if len(os.Args) > 1 && os.Args[1] == "recover" {
		os.Exit(runRecovery(os.Args[2:], os.Stdout, os.Stderr))
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, arguments []string) error {
	if len(arguments) == 0 {
		// The system's temporary directory is often in memory, where a log would not be durable.
		return runDemo(ctx, ".", freeAddresses, os.Stdout)
	}
	if arguments[0] != "node" {
		return errors.New(`the command is unknown; pass no arguments for a demonstration, "node --help" or "recover help"`)
	}
	settings, err := parseFlags(arguments[1:])
	if errors.Is(err, flag.ErrHelp) {
		return nil
	} else if err != nil {
		return fmt.Errorf(`%w; see "node --help"`, err)
	}
	return runNode(ctx, settings)
}

type settings struct {
	raftyard.Config
	clients         string
	admin           string
	libraryDefaults bool
	exitWithParent  bool
}

func parseFlags(arguments []string) (s settings, err error) {
	flags := flag.NewFlagSet("node", flag.ContinueOnError)
	flags.Uint64Var(&s.ID, "id", 0, "The node's id")
	flags.StringVar(&s.Dir, "dir", "", "The directory for the log and the database")
	flags.StringVar(&s.Listen, "listen", "", "The address for other nodes")
	flags.StringVar(&s.clients, "clients", "", "The address for clients")
	flags.StringVar(&s.admin, "admin", "", "The address for the status page, the metrics, the probes and raftyard partitions")
	flags.BoolVar(&s.libraryDefaults, "library-defaults", false, "Use no settings that suit only a small demonstration")
	flags.BoolVar(&s.exitWithParent, "exit-with-parent", false, "Exit when standard input is closed")
	flags.Func("initial", "The `addresses` of the initial nodes 1, 2, 3 and so on, with commas", func(list string) error {
		s.Peers = numbered(strings.Split(list, ","))
		return nil
	})
	flags.Func("join", "For a node that you add, the `addresses` of some members, with commas", func(list string) error {
		s.Join = strings.Split(list, ",")
		return nil
	})
	s.Options = raftyard.Options{}
	flags.Func("option", "A `NAME=VALUE` from docs/configuration.md. The flag may be repeated", func(option string) error {
		name, value, _ := strings.Cut(option, "=")
		s.Options[name] = value
		return nil
	})
	flags.Func("token-file", "A `file` with the token that operators need for changes", func(path string) error {
		token, err := os.ReadFile(path)
		s.Options["admin_token"] = string(token)
		return err
	})
	flags.SetOutput(io.Discard)
	switch err = flags.Parse(arguments); {
	case errors.Is(err, flag.ErrHelp):
		flags.SetOutput(os.Stdout)
		flags.Usage()
	case err != nil:
	case flags.NArg() > 0:
		err = fmt.Errorf("%q is not a flag", flags.Arg(0))
	case s.ID == 0 || s.Dir == "" || s.Listen == "" || s.clients == "" || (s.Peers == nil) == (s.Join == nil):
		err = errors.New("a node needs --id, --dir, --listen, --clients, and either --initial or --join")
	}
	return s, err
}

func runNode(ctx context.Context, s settings) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if s.exitWithParent {
		go func() {
			_, _ = io.Copy(io.Discard, os.Stdin)
			stop()
		}()
	}
	listener, err := net.Listen("tcp", s.clients)
	if err != nil {
		return fmt.Errorf("%w; choose another address for --clients", err)
	}
	context.AfterFunc(ctx, func() { _ = listener.Close() })

	if err := raftyard.LogToStderr(slog.LevelInfo); err != nil {
		return err
	}
	if !s.libraryDefaults {
		s.Config = withDemoOptions(s.Config)
	}
	n, err := openNode(s.Config)
	if err != nil {
		return err
	}
	if s.admin != "" {
		admin, err := n.startAdmin(s.admin)
		if err != nil {
			return errors.Join(err, n.close())
		}
		defer admin.Close()
	}

	fmt.Printf("node %d serves clients on %s\n", s.ID, listener.Addr())
	n.serveAll(ctx, listener)
	return n.close()
}
