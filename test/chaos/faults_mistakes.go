//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

// This file has the faults that violate Raft's assumptions, which it calls mistakes. Each is
// combined with ordinary faults, and may need an operator.

// mistakes returns a fault for each mistake and cluster size, with a name such as "clock-step/5".
func mistakes() (list []fault) {
	for _, size := range []int{3, 1, 2, 5} {
		add := func(name, description string, weight int, inject func(*trial, context.Context) error) {
			list = append(list, fault{fmt.Sprintf("%s/%d", name, size), description, withOperator(inject), weight})
		}
		add("clock-step", "one, most or all clocks are off by seconds to years", 2, (*trial).stepClocks)
		if size > 1 {
			add("address-swap", "two nodes swap their peer addresses", 1, (*trial).swapAddresses)
			add("clone", "a copy of a node starts on another machine", 1, (*trial).cloneNode)
		}
		add("damaged-byte", "one byte in one file of a node changes", 6, (*trial).damageByte)
		add("disk-rollback", "one, most or all disks are restored from earlier copies", 2, (*trial).rollBackDisks)
	}
	return list
}

// withOperator returns a fault that injects a mistake, ends the conditions that an operator cannot
// change through authd, and follows authd's advice.
func withOperator(inject func(*trial, context.Context) error) func(context.Context, *trial) error {
	return func(ctx context.Context, t *trial) error {
		t.pause(ctx)
		t.workload.markFaultStart()
		err := inject(t, ctx)
		for _, undo := range t.undo {
			err = errors.Join(err, undo())
		}
		if err != nil {
			return err
		}
		if err := t.followAdvice(ctx); err != nil {
			return err
		}
		return t.waitRecovered(ctx, t.nodes...)
	}
}

// pause lets the workload run for a random time.
func (t *trial) pause(ctx context.Context) { sleep(ctx, t.randomDuration(0, 3*time.Second)) }

// shuffledNodes returns all nodes in random order.
func (t *trial) shuffledNodes() []*node {
	nodes := slices.Clone(t.nodes)
	t.random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	return nodes
}

// oneMostOrAllNodes returns a random node, a random majority, or all nodes.
func (t *trial) oneMostOrAllNodes() []*node {
	size := len(t.nodes)
	return t.shuffledNodes()[:[]int{1, size/2 + 1, size/2 + 1, size}[t.random.IntN(4)]]
}

// forEach calls f for each node, and stops at the first error.
func forEach(nodes []*node, f func(*node) error) error {
	for _, n := range nodes {
		if err := f(n); err != nil {
			return err
		}
	}
	return nil
}

// isolateUntilUndo is like isolate, but the partition ends with the mistake.
func (t *trial) isolateUntilUndo(n *node, canReceive, canSend bool) error {
	t.notef("%s is partitioned (receives: %t, sends: %t)", n, canReceive, canSend)
	t.undo = append(t.undo, func() error { return t.healPartition(n) })
	return t.isolate(n, canReceive, canSend)
}

// addOrdinaryFault usually starts one of the faults that Raft is designed for, at a random moment.
// The fault lasts until the mistake ends.
func (t *trial) addOrdinaryFault(ctx context.Context) error {
	t.pause(ctx)
	defer t.pause(ctx)
	n := t.shuffledNodes()[0]
	switch kind := t.random.IntN(8); {
	case kind < 3:
		return t.isolateUntilUndo(n, kind == 1, kind == 2)
	case kind < 5:
		t.notef("%s is killed", n)
		return n.kill()
	case kind == 5:
		t.notef("%s is suspended", n)
		t.undo = append(t.undo, func() error { return n.signal(syscall.SIGCONT) })
		return n.suspend()
	case kind == 6 && n.disk.imagePath != "":
		t.notef("the disk of %s is full", n)
		t.undo = append(t.undo, n.disk.removeFiller)
		return n.disk.fill()
	}
	return nil
}

// stepClocks makes some wall clocks wrong for a while, and may restart their nodes meanwhile.
func (t *trial) stepClocks(ctx context.Context) error {
	const day = 24 * time.Hour
	steps := []time.Duration{20 * time.Second, 10 * time.Minute, 3 * time.Hour, 30 * day, 366 * day, 20 * 366 * day}
	step := steps[t.random.IntN(len(steps))] * time.Duration(2*t.random.IntN(2)-1)
	nodes := t.oneMostOrAllNodes()
	t.notef("the clocks of %v step by %s", nodes, step)
	for _, n := range nodes {
		t.undo = append(t.undo, func() error { return n.setClockOffset(0) })
		if err := n.setClockOffset(step); err != nil {
			return err
		}
	}
	if err := t.addOrdinaryFault(ctx); err != nil {
		return err
	}
	if t.random.IntN(2) == 0 {
		t.notef("%v restart", nodes)
		t.timeMayBeAhead = step > 0
		if err := errors.Join(forEach(nodes, (*node).kill), forEach(nodes, (*node).start)); err != nil {
			return err
		}
	}
	sleep(ctx, t.randomDuration(3*time.Second, 8*time.Second))
	return nil
}

func (t *trial) swapAddresses(ctx context.Context) error {
	pair := t.shuffledNodes()[:2]
	first, second := pair[0].peerAddr, pair[1].peerAddr
	t.notef("%v swap addresses", pair)
	return errors.Join(
		forEach(pair, (*node).kill),
		pair[0].setPeerAddr(second),
		pair[1].setPeerAddr(first),
		forEach(pair, (*node).updateAdvertisedAddr),
		forEach(pair, t.healPartition),
		forEach(pair, (*node).start),
		t.addOrdinaryFault(ctx),
	)
}

func (n *node) diskCopyDir() string { return n.disk.dir + ".copy" }

// copyDisks copies the data directories of running nodes into their diskCopyDir at one instant,
// like snapshots of virtual machines.
func copyDisks(nodes ...*node) error {
	err := forEach(nodes, (*node).suspend)
	time.Sleep(200 * time.Millisecond) // lets system calls in progress finish
	return errors.Join(
		err,
		forEach(nodes, func(n *node) error {
			return errors.Join(os.RemoveAll(n.diskCopyDir()), os.Mkdir(n.diskCopyDir(), 0o700),
				runCommand("cp", "-a", n.dataDir(), n.diskCopyDir()))
		}),
		forEach(nodes, func(n *node) error { return n.signal(syscall.SIGCONT) }),
	)
}

// cloneNode starts a copy of a node on a spare machine, and waits until the cluster reports it. The
// ordinary fault begins only then, because a clone of an unreachable node looks like a move.
func (t *trial) cloneNode(ctx context.Context) error {
	n := t.shuffledNodes()[0]
	if err := copyDisks(n); err != nil {
		return err
	}
	config, err := os.ReadFile(n.configPath)
	if err != nil {
		return err
	}
	clone := &node{
		num:        cloneNodeNum,
		cluster:    t.testCluster,
		disk:       &disk{dir: n.diskCopyDir()},
		configPath: n.configPath + ".clone",
	}
	t.clone = clone
	if err := clone.resetNetwork(); err != nil {
		return err
	}
	advertised := []string{n.peerAddr, clone.peerAddr}[t.random.IntN(2)]
	config = advertiseLineRE.ReplaceAll(config, fmt.Appendf(nil, "advertise = %q", advertised+":7301"))
	adapt := strings.NewReplacer(n.dataDir(), clone.dataDir(),
		clientFacingAddr(n.num), clientFacingAddr(clone.num), clientFacingAddr6(n.num), clientFacingAddr6(clone.num))
	t.pause(ctx)
	t.notef("a clone of %s starts, and advertises %s", n, advertised)
	if err := errors.Join(os.WriteFile(clone.configPath, []byte(adapt.Replace(string(config))), 0o600),
		t.healPartition(clone), clone.start()); err != nil {
		return err
	}
	err = waitFor(ctx, recoveryTimeout, "the clone to be fenced and reported", func() error {
		return errors.Join(clone.checkHasIssue(ctx, "node_diverged"),
			t.otherNodes(n)[0].checkHasIssue(ctx, "node_diverged"))
	})
	if err != nil {
		return err
	}
	return t.addOrdinaryFault(ctx)
}

// rollBackDisks restores some disks to earlier copies. It may partition the other nodes, so that a
// second history can grow.
func (t *trial) rollBackDisks(ctx context.Context) error {
	nodes := t.oneMostOrAllNodes()
	intact := slices.DeleteFunc(slices.Clone(t.nodes), func(n *node) bool { return slices.Contains(nodes, n) })
	ackedBeforeCopy := t.workload.domains()
	if err := copyDisks(nodes...); err != nil {
		return err
	}
	t.pause(ctx)
	t.notef("the disks of %v are rolled back", nodes)
	if err := forEach(nodes, (*node).kill); err != nil {
		return err
	}
	t.workload.mayHaveForked.Store(true)
	// A write since the copy survives only if an intact node has applied it.
	var err error
	if t.destroyed, err = findDomainsOnDisks(nodes, "."); err != nil {
		return err
	}
	for _, d := range ackedBeforeCopy {
		delete(t.destroyed, d.name)
	}
	for name := range t.destroyed {
		for _, n := range intact {
			if isApplied, err := t.hasAppliedDomain(ctx, n, name); err != nil {
				return err
			} else if isApplied {
				delete(t.destroyed, name)
			}
		}
	}
	if t.random.IntN(2) == 0 {
		if err := forEach(intact, func(n *node) error { return t.isolateUntilUndo(n, false, false) }); err != nil {
			return err
		}
	}
	for _, n := range nodes {
		err := errors.Join(os.RemoveAll(n.dataDir()),
			runCommand("mv", filepath.Join(n.diskCopyDir(), "data"), n.dataDir()), n.start())
		if err != nil {
			return err
		}
	}
	sleep(ctx, 3*time.Second) // enough for an election
	return t.addOrdinaryFault(ctx)
}

// damageByte kills a node, changes one byte in one of its files, and starts it again.
func (t *trial) damageByte(ctx context.Context) error {
	// The snapshots are files to damage. They also keep a single node from losing the zone.
	if err := t.ensureSnapshots(ctx); err != nil {
		return err
	}
	t.pause(ctx)
	n := t.shuffledNodes()[0]
	if err := n.kill(); err != nil {
		return err
	}
	files, err := listFiles(n.dataDir())
	if err != nil {
		return err
	}
	files = slices.DeleteFunc(files, func(path string) bool {
		return strings.Contains(path, "/set-aside/") || strings.Contains(path, "/broken/") // never read again
	})
	for _, name := range slices.Sorted(maps.Keys(credentialFiles)) {
		files = append(files, filepath.Join(filepath.Dir(n.configPath), name))
	}
	path := files[t.random.IntN(len(files))]
	if t.random.IntN(3) == 0 {
		path = filepath.Join(n.dataDir(), "raft.db")
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if !strings.HasPrefix(path, n.dataDir()) {
		t.damagedPath, t.undamagedContent = path, slices.Clone(content)
	}
	// Much of raft.db is unused, so prefer a byte that is not zero.
	offset := t.random.IntN(len(content))
	for tries := 0; content[offset] == 0 && tries < 8; tries++ {
		offset = t.random.IntN(len(content))
	}
	content[offset] ^= byte(1 + t.random.IntN(255))
	t.notef("byte %d of %s is damaged", offset, path)
	if t.destroyed, err = findDomainsOnDisks(t.nodes, "."); err != nil {
		return err
	}
	if err := os.WriteFile(path, content, 0o600); err != nil {
		return err
	}
	remaining, err := findDomainsOnDisks(t.nodes, ".")
	for name := range remaining {
		delete(t.destroyed, name)
	}
	t.mayNeedRecovery = len(t.nodes) < 3 // there is only one voter
	return errors.Join(err, n.start(), t.addOrdinaryFault(ctx))
}

// listFiles returns the nonempty regular files below dir, which may be changing or missing.
func listFiles(dir string) (paths []string, err error) {
	err = filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil && info.Mode().IsRegular() && info.Size() > 0 {
			paths = append(paths, path)
		}
		return err
	})
	return paths, err
}

// uniqueDomainRE matches a name from addUniqueDomain, as text or in wire format.
var uniqueDomainRE = regexp.MustCompile(`(u\d-\d+)[.\x06]claims`)

// findDomainsOnDisks returns the names from addUniqueDomain that occur in the Raft logs and
// snapshots below subdir of the nodes' data directories.
func findDomainsOnDisks(nodes []*node, subdir string) (map[string]bool, error) {
	names := map[string]bool{}
	return names, forEach(nodes, func(n *node) error {
		paths, err := listFiles(filepath.Join(n.dataDir(), subdir))
		for _, path := range paths {
			if base := filepath.Base(path); base != "raft.db" && base != "state.bin" {
				continue
			}
			content, err := os.ReadFile(path)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			for _, match := range uniqueDomainRE.FindAllSubmatch(content, -1) {
				names[string(match[1])+".claims.test"] = true
			}
		}
		return err
	})
}
