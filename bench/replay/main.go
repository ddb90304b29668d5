// Command replay measures the CPU cost of a query without the kernel's share. It loads a snapshot
// and answers the queries of a file in order, on one thread and without sockets. Because it holds
// the data of a whole cluster, its memory access pattern is that of a real server. With -profile,
// it writes a CPU profile.
//
//	replay [-profile FILE] [-rounds N] SNAPSHOT QUESTIONS
package main

import (
	"bufio"
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"strings"
	"syscall"
	"time"

	"github.com/miekg/dns"

	"authd/cluster/state"
	"authd/zone"
)

func main() {
	profile := flag.String("profile", "", "write a CPU profile to this file")
	rounds := flag.Int("rounds", 4, "number of passes over the file; the first is a warm-up")
	flag.Parse()
	if flag.NArg() != 2 {
		fmt.Fprintln(os.Stderr, "usage: replay [-profile FILE] [-rounds N] SNAPSHOT QUESTIONS")
		os.Exit(2)
	}
	if err := replayQueries(flag.Arg(0), flag.Arg(1), *profile, *rounds); err != nil {
		fmt.Fprintln(os.Stderr, "replay:", err)
		os.Exit(1)
	}
}

func replayQueries(snapshot, queryFile, profile string, rounds int) error {
	index, err := loadIndex(snapshot)
	if err != nil {
		return err
	}
	messages, err := readQueries(queryFile)
	if err != nil {
		return err
	}
	debug.FreeOSMemory()
	if profile != "" {
		f, err := os.Create(profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	runtime.LockOSThread()
	responder := zone.NewResponder(index, "node-1")
	for range rounds {
		size := 0
		before := threadCPUTime()
		size += answerAll(responder, messages)
		elapsed := threadCPUTime() - before
		fmt.Printf("%d ns per query, %d bytes\n", int(elapsed)/len(messages), size/len(messages))
	}
	return nil
}

// answerAll answers the messages in batches, as a UDP worker does, and returns the total size of
// the replies.
func answerAll(r *zone.Responder, messages [][]byte) (size int) {
	var buffers [64][zone.MaxUDPSize]byte
	for len(messages) > 0 {
		batch := messages[:min(64, len(messages))]
		r.Prefetch(batch)
		for i, m := range batch {
			r.UsePrefetched(i)
			size += len(r.Reply(buffers[i][:0], m, false))
		}
		messages = messages[len(batch):]
	}
	return size
}

func threadCPUTime() time.Duration {
	var r syscall.Rusage
	const rusageThread = 1
	if err := syscall.Getrusage(rusageThread, &r); err != nil {
		return 0
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

func loadIndex(snapshot string) (*zone.Index, error) {
	f, err := os.Open(snapshot)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := state.LoadTrustedSnapshot(bufio.NewReaderSize(f, 1<<20), state.State{})
	if err != nil {
		return nil, err
	}
	fmt.Printf("%d domains\n", st.DomainCount())
	index := zone.NewIndex()
	e := index.Edit()
	st.PublishAllToIndex(e)
	e.Commit()
	return index, nil
}

// readQueries returns the queries of a file in wire format, as a mail receiver's resolver would
// send them.
func readQueries(file string) ([][]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var messages [][]byte
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		name, qtype, _ := strings.Cut(lines.Text(), " ")
		m := new(dns.Msg)
		m.SetQuestion(name+".", dns.StringToType[qtype])
		m.RecursionDesired = false
		m.SetEdns0(1232, false)
		wire, err := m.Pack()
		if err != nil {
			return nil, fmt.Errorf("%q: %w", lines.Text(), err)
		}
		messages = append(messages, wire)
	}
	return messages, lines.Err()
}
