//go:build linux

package main

import (
	"embed"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	binDir      = flag.String("bin", ".tools/bench", "`directory` with the programs authd, lab/authd and lab/data")
	baseline    = flag.String("baseline", "", "another authd `program` to measure; emergency needs lab/authd beside it")
	peersDir    = flag.String("peers", ".tools/peers", "`directory` that bench/install-peers has filled")
	chartFile   = flag.String("chart", "docs/pictures/benchmark.svg", "`file` for the chart, which needs dns and signing")
	numRounds   = flag.Int("rounds", 30, "rounds of each comparison")
	numDomains  = flag.Int("domains", 100_000, "domains in CNAME mode; a tenth as many are delegated")
	maxDomains  = flag.Int("max-domains", 1_000_000, "largest of the three sizes at which growth is measured")
	isReflector = flag.Bool("reflect", false, "run only the reflector, which throughput and latency start")
)

//go:embed peers
var peerFiles embed.FS

// These are arguments of taskset.
const serverCPU, clientCPU, bothCPUs = "0", "1", "0,1"

func main() {
	log.SetFlags(log.Ltime | log.Lshortfile)
	flag.Parse()
	if *isReflector {
		runReflector()
	}
	all := []string{"dns", "throughput", "latency", "writes", "emergency", "signing", "sender", "memory", "growth"}
	for _, name := range flag.Args() {
		if !slices.Contains(all, name) {
			log.Fatalf("unknown table %q: want one of %q", name, all)
		}
	}
	if *numRounds < 1 || *numDomains < 200 || *maxDomains < 1000 {
		log.Fatal("-rounds must be at least 1, -domains 200, and -max-domains 1000")
	}
	if os.Getpid() != 1 {
		command := append([]string{
			"unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc",
			"env", "-u", "GOGC", "-u", "GOMAXPROCS", "-u", "GOMEMLIMIT", "taskset", "-c", clientCPU,
		}, os.Args...)
		log.Fatal(syscall.Exec(must(exec.LookPath("unshare")), command, os.Environ()))
	}
	*peersDir = must(filepath.Abs(*peersDir))
	check(os.Setenv("PATH", *peersDir+"/bin:"+os.Getenv("PATH")+":/usr/sbin:/sbin"))
	run("ip", "link", "set", "lo", "up")
	*binDir = must(filepath.Abs(*binDir))
	*chartFile = must(filepath.Abs(*chartFile))
	if *baseline != "" {
		*baseline = must(filepath.Abs(*baseline))
	}
	isSelected := func(name string) bool { return flag.NArg() == 0 || slices.Contains(flag.Args(), name) }
	for _, b := range builds() {
		if _, err := os.Stat(b.labProgram()); err != nil && isSelected("emergency") {
			log.Fatalf("%v; build it with -tags lab, or name other tables than emergency", err)
		}
	}
	dir := must(os.MkdirTemp("", "authd-bench"))
	log.Print("data and logs are in ", dir)
	check(os.Chdir(dir))
	check(os.CopyFS(".", peerFiles))

	version := builds()[0].version()
	fmt.Printf("Measured on %s with %s.\n", time.Now().Format(time.DateOnly), version)
	for _, b := range builds()[1:] {
		fmt.Printf("The baseline is %s.\n", b.version())
	}
	var panels []panel
	for _, name := range all {
		if !isSelected(name) {
			continue
		}
		switch name {
		case "dns":
			panels = measureDNS()
		case "throughput":
			measureThroughput()
		case "latency":
			measureLatency()
		case "writes":
			measureWrites()
		case "emergency":
			measureEmergency()
		case "signing":
			hasDNS := len(panels) > 0
			panels = append(panels, measureSigning()...)
			if hasDNS {
				release, _, _ := strings.Cut(version, " commit ")
				writeFile(*chartFile, drawChart(release, panels...))
				log.Print("the chart is in ", *chartFile)
			}
		case "sender":
			measureSender()
		case "memory":
			measureMemory()
		case "growth":
			measureGrowth()
		}
	}
	check(os.RemoveAll(dir))
}

// interleave calls load for each server in each round, in random order, after a round that warms
// them up. The function load returns its number of operations, and interleave returns the servers'
// CPU time per operation in microseconds.
func interleave(servers []server, load func(server) float64) (cpu []series) {
	for _, s := range servers {
		load(s)
		cpu = append(cpu, series{name: s.name})
	}
	for range *numRounds {
		for _, i := range rand.Perm(len(servers)) {
			pids := servers[i].processes()
			before := cpuTime(pids)
			operations := load(servers[i])
			used := cpuTime(pids) - before
			cpu[i].add(float64(used.Microseconds()) / operations)
		}
	}
	return cpu
}

// comparisonColumns are the columns that [printComparison] fills.
const comparisonColumns = "authd | Peer | Its result | authd ÷ peer"

// printHeader begins a table. The first column names the rows, and columns names the others.
func printHeader(heading, first, columns string) {
	fmt.Printf("\n## %s\n\n| %s | %s |\n|---|%s\n", heading, first, columns,
		strings.Repeat("--:|", 1+strings.Count(columns, "|")))
}

// printComparison prints a row of the table for each peer. The format is that of one value.
func printComparison(title, format string, authd series, peers ...series) {
	own := fmt.Sprintf(format, authd.mean())
	if len(peers) == 0 {
		fmt.Printf("| %s | %s | | | |\n", title, own)
	}
	for _, peer := range peers {
		fmt.Printf("| %s | %s | %s | %s | %s |\n",
			title, own, peer.name, fmt.Sprintf(format, peer.mean()), formatRatio(ratio(authd, peer)))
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
