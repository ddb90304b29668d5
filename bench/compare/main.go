//go:build linux

// Command compare measures authd beside other programs, and prints the table of bench/RESULTS.md,
// which describes the method. "make bench" builds the programs and runs it.
//
//	compare [flags] [dns] [writes] [signing] [sender] [emergency] [growth]
//
// It runs in its own network and PID namespaces, so its ports are free, no packet leaves the
// machine, and all servers end with it. Any error is fatal.
package main

import (
	"embed"
	"flag"
	"fmt"
	"log"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
)

var (
	binDir      = flag.String("bin", ".tools/bench", "`directory` with the programs authd, lab/authd and lab/data")
	mailServers = flag.String("mailservers", ".tools/mailservers", "`directory` with the unpacked rspamd package")
	numRounds   = flag.Int("rounds", 30, "rounds of each comparison")
	numDomains  = flag.Int("domains", 100_000, "domains in CNAME mode; a tenth as many are delegated")
	maxDomains  = flag.Int("max-domains", 1_000_000, "largest of the three sizes at which growth is measured")
)

//go:embed peers
var peerFiles embed.FS

// These are arguments of taskset.
const serverCPU, clientCPU, bothCPUs = "0", "1", "0,1"

func main() {
	log.SetFlags(log.Ltime | log.Lshortfile)
	flag.Parse()
	if flag.Arg(0) == "serve-http" {
		serveHTTP(flag.Arg(1))
	}
	if os.Getpid() != 1 {
		command := append([]string{
			"unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc",
			"env", "-u", "GOGC", "-u", "GOMAXPROCS", "-u", "GOMEMLIMIT", "taskset", "-c", clientCPU,
		}, os.Args...)
		log.Fatal(syscall.Exec(must(exec.LookPath("unshare")), command, os.Environ()))
	}
	check(os.Setenv("PATH", os.Getenv("PATH")+":/usr/sbin:/sbin"))
	run("ip", "link", "set", "lo", "up")
	*binDir = must(filepath.Abs(*binDir))
	*mailServers = must(filepath.Abs(*mailServers))
	dir := must(os.MkdirTemp("", "authd-bench"))
	log.Print("data and logs are in ", dir)
	check(os.Chdir(dir))
	check(os.CopyFS(".", peerFiles))

	rows := flag.Args()
	if len(rows) == 0 {
		rows = []string{"dns", "writes", "signing", "sender", "emergency", "growth"}
	}
	fmt.Println("| | authd | Compared with | | Ratio |\n|---|--:|---|--:|--:|")
	for _, row := range rows {
		switch row {
		case "signing":
			measureSigning()
		case "dns":
			measureDNS()
		case "sender":
			measureSender()
		case "emergency":
			measureEmergency()
			measureStandbyKeys()
		case "writes":
			measureWrites()
		case "growth":
			measureGrowth()
		default:
			log.Fatalf("unknown row %q: want dns, writes, signing, sender, emergency or growth", row)
		}
	}
	check(os.RemoveAll(dir))
}

// A series holds a program's result in each round.
type series struct {
	name   string
	values []float64
}

func (s *series) add(value float64) { s.values = append(s.values, value) }

func (s *series) mean() float64 {
	sum := 0.0
	for _, v := range s.values {
		sum += v
	}
	return sum / float64(len(s.values))
}

// ratio returns the ratio of the means of a and b, and twice its standard error. Noise that affects
// both in the same round cancels. Medians would hide rare costs, such as garbage collections.
func ratio(a, b series) (r, margin float64) {
	r = a.mean() / b.mean()
	squares := 0.0
	for i := range a.values {
		squares += math.Pow(a.values[i]-r*b.values[i], 2)
	}
	n := float64(len(a.values))
	return r, 2 * math.Sqrt(squares/(n-1)/n) / b.mean()
}

// A result is the outcome of one round for one program.
type result struct {
	operations float64
	p99        float64 // in milliseconds, if it was measured
}

// interleave calls load for each server in each round, in random order, after a round that warms
// them up. It returns their CPU time per operation in microseconds, and their latency.
func interleave(servers []server, load func(server) result) (cpu, p99 []series) {
	for _, s := range servers {
		load(s)
		cpu = append(cpu, series{name: s.name})
	}
	p99 = slices.Clone(cpu)
	for range *numRounds {
		for _, i := range rand.Perm(len(servers)) {
			pids := servers[i].processes()
			before := cpuTime(pids)
			r := load(servers[i])
			used := cpuTime(pids) - before
			cpu[i].add(float64(used.Microseconds()) / r.operations)
			p99[i].add(r.p99)
		}
	}
	return cpu, p99
}

// printRows prints a row of the table for each peer. The format is that of one value.
func printRows(title, format string, authd series, peers ...series) {
	own := fmt.Sprintf(format, authd.mean())
	for _, peer := range peers {
		r, margin := ratio(authd, peer)
		fmt.Printf("| %s | %s | %s | %s | %.2f", title, own, peer.name, fmt.Sprintf(format, peer.mean()), r)
		if len(peer.values) > 1 {
			fmt.Printf(" ± %.2f", margin)
		}
		fmt.Println(" |")
		title, own = "", ""
	}
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}
