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
	configPollInterval       = 5 * time.Second  // how often the node reads its file
	configRecheckInterval    = 10 * time.Minute // how often it checks an unchanged file, and all that the file names
	badConfigRecheckInterval = 10 * time.Second // the same after it found a mistake
	configCheckTimeout       = time.Minute      // how long a check may take
	maxCheckOutputLen        = 1000             // bytes of what a check says
)

// shortfalls are the parts of the configuration that have no effect on the node that runs. DNS answers do not need them. The check
// "configuration" shows them.
type configProblems struct {
	mu          sync.Mutex // guards list
	byComponent map[string]string
	publish     func(string) // the node's check; nil: there is no node yet
}

// note says why a part has no effect; nil: it has.
func (cp *configProblems) set(component string, err error) {
	cp.mu.Lock()
	defer cp.mu.Unlock()
	if cp.byComponent == nil {
		cp.byComponent = map[string]string{}
	}
	delete(cp.byComponent, component)
	if err != nil {
		cp.byComponent[component] = err.Error()
	}
	cp.publishLocked()
}

func (cp *configProblems) has(component string) bool {
	cp.mu.Lock()
	defer cp.mu.Unlock()
	return cp.byComponent[component] != ""
}

// to shows all to a node.
func (cp *configProblems) setPublisher(publish func(string)) {
	cp.mu.Lock()
	defer cp.mu.Unlock()
	cp.publish = publish
	cp.publishLocked()
}

func (cp *configProblems) publishLocked() {
	if cp.publish == nil {
		return
	}
	var messages []string
	for _, component := range slices.Sorted(maps.Keys(cp.byComponent)) {
		messages = append(messages, cp.byComponent[component])
	}
	cp.publish(strings.Join(messages, "; "))
}

// shortfall notes why a part of the configuration has no effect, and logs it.
func (p *process) reportProblem(component string, err error) {
	if err != nil {
		p.logger.Error("this node answers DNS, and cannot do all else that it should", "error", err)
	}
	p.problems.set(component, err)
}

// watchConfig checks the file until ctx is done.
func (p *process) watchConfig(ctx context.Context) {
	tick := time.NewTicker(configPollInterval)
	defer tick.Stop()
	lastText, checkedAt := p.config.text, time.Now()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		p.problems.set("resolvers", p.checkResolvers())
		interval := configRecheckInterval
		if p.problems.has("file") {
			interval = badConfigRecheckInterval
		}
		text, _ := tomlfile.Read(p.handover.configPath) // the check says why it cannot be read
		if bytes.Equal(text, lastText) && time.Since(checkedAt) < interval {
			continue
		}
		lastText, checkedAt = text, time.Now()
		if err := p.runConfigCheck(ctx); err == nil && p.isConfigOutdated() {
			p.problems.set("file", fmt.Errorf("this node runs with an older configuration: %s has changed since it started: reload the node (systemctl reload authd-dns)", p.handover.configPath))
		}
	}
}

// older says whether the file says something else than this process does.
func (p *process) isConfigOutdated() bool {
	if p.needsReload {
		return true
	}
	current, err := LoadConfig(p.handover.configPath)
	return err != nil || !reflect.DeepEqual(current, p.config.nodeConfig) // err: it is for the newer program
}

// checkConfig has the installed program check the file as it would for a reload.
func (p *process) runConfigCheck(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, configCheckTimeout)
	defer cancel()
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program, "serve", "--check", "--config", p.handover.configPath)
	cmd.Env = append(os.Environ(), envMainPID+"="+strconv.Itoa(os.Getpid()))
	output, err := cmd.CombinedOutput()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		text := strings.TrimPrefix(strings.TrimSpace(string(output)), "authd: ")
		text = cmp.Or(strings.ToValidUTF8(text[:min(len(text), maxCheckOutputLen)], ""), err.Error())
		err = invalidConfigError(errors.New(text))
	}
	p.problems.set("file", err)
	return err
}

func invalidConfigError(err error) error {
	return fmt.Errorf("this node runs with an older configuration, because this one has a mistake: %w: fix it, and reload the node", err)
}

// resolversMissing says why this node finds no servers of customers' zones.
func (p *process) checkResolvers() error {
	if _, err := p.prober.Resolvers(); err != nil {
		return fmt.Errorf("verify.resolvers: %w: without resolvers, this node cannot check customers' DNS", err)
	}
	return nil
}

// envMainPID says which process runs the node. systemd sets it for the commands of ExecReload=.
const envMainPID = "MAINPID"

// check is "authd serve --check".
func (c *ServeCmd) runCheck(env *cmdenv.Env) error {
	config, err := LoadConfig(c.Config)
	if err != nil {
		return err
	}
	now, err := newClock()
	if err != nil {
		return err
	}
	p := &process{config: startConfig{nodeConfig: config}, now: now}
	_, err = p.readFiles()
	errs := append(p.fileErrs, err)
	if err == nil && os.Getenv(envMainPID) == "" {
		errs = append(errs, p.checkResolvers()) // the node that runs says that by itself
	}
	if command := config.Keys.KEKCommand; len(command) > 0 {
		// The command does not run here: the caller may be root, and lacks the service's environment.
		if _, err := exec.LookPath(command[0]); err != nil {
			errs = append(errs, fmt.Errorf("keys.kek_command: %w", err))
		}
	}
	_, catalogErr := p.loadCatalog()
	if err := errors.Join(append(errs, catalogErr, config.checkReload(c.Config))...); err != nil {
		return fmt.Errorf("%s: %w", c.Config, err)
	}
	if err := cluster.CheckDataDir(config.DataDir); err != nil {
		return err
	}
	_, err = fmt.Fprintf(env.Stdout, "%s: good\n", c.Config)
	return err
}

// checkReload says why a running node cannot go on with this configuration, although it is good.
func (c *nodeConfig) checkReload(path string) error {
	mainPID, err := strconv.Atoi(os.Getenv(envMainPID))
	if err != nil {
		return nil //nolint:nilerr // this is no reload
	}
	if holder, err := ReadPIDFile(filepath.Join(c.DataDir, lockFile)); err != nil || holder != mainPID {
		return fmt.Errorf("data_dir: the running node keeps its data in a directory other than %s: a reload cannot change that; stop the node, move the directory, and start the node", c.DataDir)
	}
	last := filepath.Join(c.DataDir, lastConfigFile)
	text, err := os.ReadFile(last)
	if err != nil {
		return nil //nolint:nilerr // the disk was full when the node started
	}
	running, err := decodeConfig(last, text, path)
	if err != nil {
		return nil //nolint:nilerr // another release wrote it
	}
	var errs []error
	bound := running.listenSettings()
	for _, l := range c.listenSettings() {
		if !slices.Contains(bound, l) {
			errs = append(errs, l.checkAvailable(bound))
		}
	}
	return errors.Join(errs...)
}

// listening is an address on which a key of the configuration has the node listen.
type listenSetting struct{ key, address string }

func (c *nodeConfig) listenSettings() []listenSetting {
	list := []listenSetting{{"link.listen", c.Peer.Listen}}
	for _, l := range []struct {
		key       string
		addresses configAddrs
	}{{"dns.listen", c.DNS.Listen}, {"api.listen", c.API.Listen}, {"pages.listen", c.Pages.Listen}, {"reports.listen", c.Reports.Listen}} {
		for _, a := range l.addresses {
			list = append(list, listenSetting{l.key, a.String()})
		}
	}
	return list
}

// free says why nobody can listen there. Ports that the running node has are its own.
func (l listenSetting) checkAvailable(bound []listenSetting) error {
	socket, err := net.Listen("tcp", l.address)
	if err == nil {
		return socket.Close()
	}
	_, port, _ := net.SplitHostPort(l.address)
	isOwnPort := slices.ContainsFunc(bound, func(b listenSetting) bool { return strings.HasSuffix(b.address, ":"+port) })
	if isOwnPort && errors.Is(err, syscall.EADDRINUSE) {
		return nil
	}
	return fmt.Errorf("%s: %w", l.key, err)
}
