package node

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"authd/cluster"
	"authd/internal/cmdenv"
	"authd/internal/tomlfile"
)

// A mistake in the configuration must not wait for the next start to be found. So the node checks its file when somebody changes it,
// and now and then in any case: the files that it names can change too. The program that is installed does the check, because that
// program would be started.

const (
	configPoll     = 5 * time.Second  // how often the node reads its file
	configRecheck  = 10 * time.Minute // how often it checks an unchanged file, and all that the file names
	configRepaired = 10 * time.Second // the same after it found a mistake
	configTime     = time.Minute      // how long a check may take
	maxFound       = 1000             // bytes of what a check says
)

// shortfalls are the parts of the configuration that have no effect on the node that runs. DNS answers do not need them. The check
// "configuration" shows them.
type shortfalls struct {
	mu   sync.Mutex // guards list
	list map[string]string
	show func(string) // the node's check; nil: there is no node yet
}

// note says why a part has no effect; nil: it has.
func (f *shortfalls) note(part string, why error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.list == nil {
		f.list = map[string]string{}
	}
	delete(f.list, part)
	if why != nil {
		f.list[part] = why.Error()
	}
	f.update()
}

func (f *shortfalls) has(part string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.list[part] != ""
}

// to shows all to a node.
func (f *shortfalls) to(show func(string)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.show = show
	f.update()
}

func (f *shortfalls) update() {
	if f.show == nil {
		return
	}
	var all []string
	for _, part := range slices.Sorted(maps.Keys(f.list)) {
		all = append(all, f.list[part])
	}
	f.show(strings.Join(all, "; "))
}

// shortfall notes why a part of the configuration has no effect, and logs it.
func (s *process) shortfall(part string, why error) {
	if why != nil {
		s.logger.Error("this node answers DNS, and cannot do all else that it should", "error", why)
	}
	s.shortfalls.note(part, why)
}

// watchConfig checks the file until ctx is done.
func (s *process) watchConfig(ctx context.Context) {
	tick := time.NewTicker(configPoll)
	defer tick.Stop()
	seen, checked := s.config.text, time.Now()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		s.shortfalls.note("resolvers", s.resolversMissing())
		pause := configRecheck
		if s.shortfalls.has("file") {
			pause = configRepaired
		}
		text, _ := tomlfile.Read(s.next.config) // the check says why it cannot be read
		if bytes.Equal(text, seen) && time.Since(checked) < pause {
			continue
		}
		seen, checked = text, time.Now()
		if err := s.checkConfig(ctx); err == nil && s.older() {
			s.shortfalls.note("file", fmt.Errorf("this node runs with an older configuration: %s has changed since it started: reload the node (systemctl reload authd-dns)", s.next.config))
		}
	}
}

// older says whether the file says something else than this process does.
func (s *process) older() bool {
	if s.incomplete {
		return true
	}
	now, err := LoadConfig(s.next.config)
	return err != nil || !reflect.DeepEqual(now, s.config.nodeConfig) // err: it is for the newer program
}

// checkConfig has the installed program check the file as it would for a reload.
func (s *process) checkConfig(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, configTime)
	defer cancel()
	program, err := os.Executable()
	if err != nil {
		return err
	}
	c := exec.CommandContext(ctx, program, "serve", "--check", "--config", s.next.config)
	c.Env = append(os.Environ(), envMainPID+"="+strconv.Itoa(os.Getpid()))
	found, err := c.CombinedOutput()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		text := strings.TrimPrefix(strings.TrimSpace(string(found)), "authd: ")
		text = cmp.Or(strings.ToValidUTF8(text[:min(len(text), maxFound)], ""), err.Error())
		err = mistaken(errors.New(text))
	}
	s.shortfalls.note("file", err)
	return err
}

func mistaken(why error) error {
	return fmt.Errorf("this node runs with an older configuration, because this one has a mistake: %w: fix it, and reload the node", why)
}

// resolversMissing says why this node finds no servers of customers' zones.
func (s *process) resolversMissing() error {
	if _, err := s.prober.Resolvers(); err != nil {
		return fmt.Errorf("verify.resolvers: %w: without resolvers, this node cannot check customers' DNS", err)
	}
	return nil
}

// envMainPID says which process runs the node. systemd sets it for the commands of ExecReload=.
const envMainPID = "MAINPID"

// check is "authd serve --check".
func (c *ServeCmd) check(a *cmdenv.Env) error {
	config, err := LoadConfig(c.Config)
	if err != nil {
		return err
	}
	now, err := clock()
	if err != nil {
		return err
	}
	s := &process{config: startConfig{nodeConfig: config}, now: now}
	_, err = s.read()
	lacks := append(s.lacks, err)
	if err == nil && os.Getenv(envMainPID) == "" {
		lacks = append(lacks, s.resolversMissing()) // the node that runs says that by itself
	}
	if command := config.Keys.KEKCommand; len(command) > 0 {
		// The command does not run here: the caller may be root, and lacks the service's environment.
		if _, err := exec.LookPath(command[0]); err != nil {
			lacks = append(lacks, fmt.Errorf("keys.kek_command: %w", err))
		}
	}
	_, words := s.words()
	if err := errors.Join(append(lacks, words, config.checkReload(c.Config))...); err != nil {
		return fmt.Errorf("%s: %w", c.Config, err)
	}
	if err := cluster.CheckDataDir(config.DataDir); err != nil {
		return err
	}
	_, err = fmt.Fprintf(a.Stdout, "%s: good\n", c.Config)
	return err
}

// checkReload says why a running node cannot go on with this configuration, although it is good.
func (c *nodeConfig) checkReload(path string) error {
	main, err := strconv.Atoi(os.Getenv(envMainPID))
	if err != nil {
		return nil //nolint:nilerr // this is no reload
	}
	if holder, err := ReadPIDFile(filepath.Join(c.DataDir, lockFile)); err != nil || holder != main {
		return fmt.Errorf("data_dir: the running node keeps its data in a directory other than %s: a reload cannot change that; stop the node, move the directory, and start the node", c.DataDir)
	}
	last := filepath.Join(c.DataDir, lastConfig)
	text, err := os.ReadFile(last)
	if err != nil {
		return nil //nolint:nilerr // the disk was full when the node started
	}
	runs, err := readConfig(last, text, path)
	if err != nil {
		return nil //nolint:nilerr // another release wrote it
	}
	var errs []error
	had := runs.listens()
	for _, l := range c.listens() {
		if !slices.Contains(had, l) {
			errs = append(errs, l.free(had))
		}
	}
	return errors.Join(errs...)
}

// listening is an address on which a key of the configuration has the node listen.
type listening struct{ key, address string }

func (c *nodeConfig) listens() []listening {
	list := []listening{{"link.listen", c.Peer.Listen}}
	for _, l := range []struct {
		key       string
		addresses addresses
	}{{"dns.listen", c.DNS.Listen}, {"api.listen", c.API.Listen}, {"pages.listen", c.Pages.Listen}, {"reports.listen", c.Reports.Listen}} {
		for _, a := range l.addresses {
			list = append(list, listening{l.key, a.String()})
		}
	}
	return list
}

// free says why nobody can listen there. Ports that the running node has are its own.
func (l listening) free(had []listening) error {
	socket, err := net.Listen("tcp", l.address)
	if err == nil {
		return socket.Close()
	}
	_, port, _ := net.SplitHostPort(l.address)
	own := slices.ContainsFunc(had, func(h listening) bool { return strings.HasSuffix(h.address, ":"+port) })
	if own && errors.Is(err, syscall.EADDRINUSE) {
		return nil
	}
	return fmt.Errorf("%s: %w", l.key, err)
}
