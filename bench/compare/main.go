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

	"authd/state"
)

var (
	binDir      = flag.String("bin", ".tools/bench", "`directory` with the programs authd, lab/authd and lab/data")
	baseline    = flag.String("baseline", "", "another authd `program` to measure; emergency and follow need lab/authd beside it")
	peersDir    = flag.String("peers", ".tools/peers", "`directory` that bench/install-peers has filled")
	chartFile   = flag.String("chart", "docs/pictures/benchmark.svg", "`file` for the chart, which needs dns and signing")
	numRounds   = flag.Int("rounds", 30, "rounds of a comparison; the slow ones run a fraction of them")
	numDomains  = flag.Int("domains", 100_000, "domains in CNAME mode; a tenth as many are delegated")
	maxDomains  = flag.Int("max-domains", 1_000_000, "largest of the three sizes at which growth is measured")
	isReflector = flag.Bool("reflect", false, "run only the reflector, which throughput and latency start")

	storageVersion = flag.Uint("storage-version", state.MaxStorageVersion, "of the data; lower it for an old baseline")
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
	*binDir = must(filepath.Abs(*binDir))
	*peersDir = must(filepath.Abs(*peersDir))
	*chartFile = must(filepath.Abs(*chartFile))
	if *baseline != "" {
		*baseline = must(filepath.Abs(*baseline))
	}
	if os.Getpid() == 1 {
		measure(flag.Args())
		return
	}
	// The tests of a group share a process. The chart needs both of the first.
	groups := [][]string{
		{"dns", "signing"}, {"customers"}, {"agent"}, {"throughput"}, {"latency"}, {"writes"}, {"sender"}, {"memory"},
		{"emergency"}, {"growth"}, {"commands"}, {"follow"},
	}
	all := slices.Concat(groups...)
	for _, name := range flag.Args() {
		if !slices.Contains(all, name) {
			log.Fatalf("unknown test %q: want one of %q", name, all)
		}
	}
	if *numRounds < 1 || *numDomains < 200 || *maxDomains < 1000 {
		log.Fatal("-rounds must be at least 1, -domains 200, and -max-domains 1000")
	}
	isSkipped := func(name string) bool { return flag.NArg() > 0 && !slices.Contains(flag.Args(), name) }
	for _, b := range builds() {
		if _, err := os.Stat(b.labProgram()); err != nil && !(isSkipped("emergency") && isSkipped("follow")) {
			log.Fatalf("%v; build it with -tags lab, or name other tests than emergency and follow", err)
		}
	}

	fmt.Printf("Measured on %s with %s.\n", time.Now().Format(time.DateOnly), builds()[0].version())
	for _, b := range builds()[1:] {
		fmt.Printf("The baseline is %s.\n", b.version())
	}
	var failed []string
	for _, group := range groups {
		names := slices.DeleteFunc(group, isSkipped)
		if len(names) == 0 {
			continue
		}
		if err := measureInNamespaces(names); err != nil {
			log.Printf("%s: %v", names, err)
			failed = append(failed, names...)
		}
	}
	if len(failed) > 0 {
		log.Fatal("FAILED: ", strings.Join(failed, " "))
	}
}

// measureInNamespaces runs this program again as process 1, which calls [measure].
func measureInNamespaces(names []string) error {
	wrapper := []string{
		"--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc",
		"env", "-u", "GOGC", "-u", "GOMAXPROCS", "-u", "GOMEMLIMIT", "taskset", "-c", clientCPU,
	}
	programAndFlags := os.Args[:len(os.Args)-flag.NArg()]
	cmd := exec.Command("unshare", slices.Concat(wrapper, programAndFlags, names)...)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd.Run()
}

// measure runs the named tests in a temporary directory, which remains if one fails.
func measure(names []string) {
	check(os.Setenv("PATH", *peersDir+"/bin:"+os.Getenv("PATH")+":/usr/sbin:/sbin"))
	run("ip", "link", "set", "lo", "up")
	dir := must(os.MkdirTemp("", "authd-bench"))
	log.Printf("%s: data and logs are in %s", names, dir)
	check(os.Chdir(dir))
	check(os.CopyFS(".", peerFiles))

	var panels []panel
	for _, name := range names {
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
				release, _, _ := strings.Cut(builds()[0].version(), " commit ")
				writeFile(*chartFile, drawChart(release, panels...))
				log.Print("the chart is in ", *chartFile)
			}
		case "customers":
			measureManyCustomers()
		case "agent":
			measureAgent()
		case "sender":
			measureSender()
		case "memory":
			measureMemory()
		case "growth":
			measureGrowth()
		case "commands":
			measureCommands()
		case "follow":
			measureFollow()
		}
	}
	check(os.RemoveAll(dir))
}

// reducedRounds returns the number of rounds for a test that can afford only one in n.
func reducedRounds(n int) int { return (*numRounds + n - 1) / n }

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

// A figure is one round's result for a row of a table.
type figure struct {
	title, format string
	value         float64
}

// compareBuilds prints a row for each figure of runRound. The builds take turns, each time with a
// new copy of template.
func compareBuilds(template *cluster, runRound func(*cluster) []figure) {
	all := builds()
	results := make([][][]figure, len(all)) // by build, round and row
	for range reducedRounds(10) {
		for _, i := range rand.Perm(len(all)) {
			figures := runRound(template.copyFor(all[i]))
			results[i] = append(results[i], figures)
		}
	}
	for row, f := range results[0][0] {
		columns := make([]series, len(all))
		for i, b := range all {
			columns[i].name = b.name
			for _, figures := range results[i] {
				columns[i].add(figures[row].value)
			}
		}
		printComparison(f.title, f.format, columns[0], columns[1:]...)
	}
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
