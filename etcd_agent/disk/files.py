"""Every change of the file system, as a sequence of small durable steps.

A destination is replaced as a whole: a temporary file beside it (0600, and not matched by ``*.conf``),
content, owner, extended attributes (the SELinux label and the ACL of the replaced file), mode, fsync, rename,
fsync of the directory. So a reader sees the old file or the new one, and a power cut cannot tear it. A
symbolic link of root or of the agent's own user is followed: its target is replaced and the link stays. A
link that another user may have created is replaced itself (``paths.py``).

A destination with ``in_place`` is overwritten instead. It keeps its inode, and its folder is not written.
That is not atomic: the caller repairs a torn file after a crash.

Several files share the waits for the disk: ``prepare`` starts writing all of them before it syncs the first,
and ``sync_above`` syncs each directory once, after all renames.

``step`` is called before each system call that changes anything, and only there. A kill between two steps
leaves the same files, so a test that stops at every step covers every moment.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import stat
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial

from etcd_agent.disk import attributes, paths
from etcd_agent.disk.closing import Closing
from etcd_agent.errors import FilesError
from etcd_agent.model.results import FileState
from etcd_agent.selinux import labels

logger = logging.getLogger(__name__)

_TEMPORARY_SUFFIX = ".etcd-py-agent"
# The errors of an attribute that this process, this file system or this kernel cannot set.
_CANNOT_BE_SET = (errno.EPERM, errno.EACCES, errno.ENOTSUP)
# Changes within this time can have the same ctime. The kernel's clock for it ticks at least every 10 ms, and
# some file systems keep only seconds, or every second one.
_TICK_NS = 50_000_000
_SECOND_NS = 1_000_000_000
_COARSE_TICK_NS = 2 * _SECOND_NS + _TICK_NS
# Resources share parent directories, and so the temporary name of a new directory.
_NEW_DIRECTORY_LOCK = threading.RLock()

Signature = tuple[object, ...]
"""Identifies a state of a file: the real path of its folder, and what ``lstat`` shows, with the ctime."""


def temporary_path(path: str) -> str:
    """The path of the new content of ``path`` until its rename.

    There is one writer, so one name is enough.
    """
    directory, slash, name = path.rpartition("/")
    return f"{directory}{slash}.{name}{_TEMPORARY_SUFFIX}"


def private(content: bytes) -> FileState:
    """Return a state file of the agent with this content: mode 0600, the agent's owner."""
    return FileState(content, 0o600, os.geteuid(), os.getegid())


def _is_directory(place: paths.Place) -> bool:
    """Whether a directory is at the place; a symbolic link does not count."""
    try:
        return stat.S_ISDIR(os.lstat(place.name, dir_fd=place.directory).st_mode)
    except FileNotFoundError:
        return False


class FileSystem:
    """The real file system. All methods raise FilesError: one line with the path and the reason."""

    def step(self, what: str, path: str) -> None:
        """A hook that is called before each change; ``what`` names it."""

    def read(
        self, path: str, *, with_attributes: bool = False, only_first_line: bool = False
    ) -> FileState | None:
        """The regular file at ``path``, or None if there is none, or only another user's link."""
        flags = os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK | os.O_NOFOLLOW
        try:
            with paths.place(path) as place:
                if place.is_foreign_link:
                    return None
                descriptor = os.open(place.name, flags, dir_fd=place.directory)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise FilesError(f"{path}: cannot be read: {error.strerror}") from error
        try:
            status = os.fstat(descriptor)
            if not stat.S_ISREG(status.st_mode):
                raise FilesError(f"{path}: not a regular file")
            with open(descriptor, "rb", buffering=-1 if only_first_line else 0, closefd=False) as file:
                content = file.readline() if only_first_line else file.read()
            kept = tuple(attributes.read(descriptor).items()) if with_attributes else ()
        except OSError as error:
            raise FilesError(f"{path}: cannot be read: {error.strerror}") from error
        finally:
            os.close(descriptor)
        return FileState(content, stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid, kept)

    def signatures(self, files: Iterable[str]) -> dict[str, Signature | None]:
        """The signature of each path, in their order. While it stays the same, so does the file.

        None where that cannot be promised: for a link, for what is no regular file, and for a file that has
        changed so recently that another change could get the same ctime.
        """
        found: dict[str, Signature | None] = dict.fromkeys(files)
        by_folder: defaultdict[str, list[str]] = defaultdict(list)
        for path in found:
            by_folder[path.rpartition("/")[0]].append(path)
        for above, inside in by_folder.items():
            with contextlib.suppress(OSError), paths.place(inside[0], follow=False) as place:
                found.update(_signatures(place, above, inside))
        return found

    def modified_at(self, files: Iterable[str]) -> float:
        """When the newest of these files was written, in seconds since the epoch; 0 if none exists."""
        times = [0.0]
        for path in files:
            with contextlib.suppress(OSError):
                times.append(os.stat(path).st_mtime)
        return max(times)

    def is_private_directory(self, path: str) -> bool:
        """Whether it is a directory, and no link to one, that only the agent's user can enter."""
        status = _own_status(path)
        return status is not None and status.st_mode & ~stat.S_ISGID == stat.S_IFDIR | 0o700

    def is_private_file(self, path: str) -> bool:
        """Whether it is a file as ``write_unsynced`` makes them, and has no other name."""
        status = _own_status(path)
        return status is not None and status.st_mode == stat.S_IFREG | 0o600 and status.st_nlink == 1

    def names(self, path: str) -> list[str]:
        """The names in a directory of the agent; none if it does not exist."""
        try:
            return os.listdir(path)
        except FileNotFoundError:
            return []
        except OSError as error:
            raise FilesError(f"{path}: cannot be read: {error.strerror}") from error

    def attributes(self, path: str) -> dict[str, bytes]:
        """The extended attributes that the next file at ``path`` will inherit; none without a file."""
        try:
            with paths.place(path) as place:
                return _attributes(place)
        except OSError as error:
            raise FilesError(f"{path}: its attributes cannot be read: {error.strerror}") from error

    def folder_group(self, path: str) -> int | None:
        """The group that a set-group-id folder gives a new file at ``path``; None in another folder.

        Folders that are still missing will inherit the bit and the group.
        """
        folder = os.path.dirname(paths.real(path))
        while folder:
            with contextlib.suppress(OSError):
                status = os.stat(folder)
                return status.st_gid if status.st_mode & stat.S_ISGID else None
            folder = os.path.dirname(folder) if folder != "/" else ""
        return None

    def write(self, path: str, state: FileState) -> None:
        """Replace or create ``path`` atomically and durably."""
        self.prepare({path: state})
        self.sync_above([self.commit(path, state)])

    def prepare(self, files: Mapping[str, FileState]) -> None:
        """Write each new file beside its path, complete and synced.

        Most errors occur here, before any rename.
        """
        with Closing() as closing:
            for path, state in files.items():
                descriptor = self._write_temporary(path, state)
                closing.add(descriptor, before=partial(self._sync_temporary, descriptor, path))

    def _write_temporary(self, path: str, state: FileState) -> int:
        """Returns the descriptor of the new file."""
        descriptor = None
        try:
            with paths.place(path) as place:
                descriptor = self._create_temporary(place)
                try:
                    self._fill(descriptor, place, state)
                except BaseException:
                    os.close(descriptor)
                    raise
                return descriptor
        except OSError as error:
            hint = ""
            if error.errno in (errno.EROFS, errno.EACCES) and descriptor is None and _is_writable(path):
                hint = " (only its directory is not writable: allow that, or set in_place = true)"
            raise FilesError(f"{path}: cannot be written: {error.strerror}{hint}") from error

    def _sync_temporary(self, descriptor: int, path: str) -> None:
        try:
            self._sync(descriptor, temporary_path(path))
        except OSError as error:
            raise FilesError(f"{path}: cannot be written: {error.strerror}") from error

    def commit_all(self, files: Mapping[str, FileState], in_place: Callable[[str], bool]) -> list[str]:
        """``commit`` each file, in order. The old one is open meanwhile, so the rename frees no blocks."""
        changed = []
        with Closing() as closing:
            for path, state in files.items():
                with contextlib.ExitStack() as after:
                    with contextlib.suppress(OSError):  # there may be no old file
                        after.callback(closing.add, os.open(path, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC))
                    changed.append(self.commit(path, state, in_place=in_place(path)))
        return changed

    def sync_above(self, files: Iterable[str]) -> None:
        """Make the renames and removals of these paths durable: sync each of their directories once."""
        for directory in sorted({os.path.dirname(path) for path in files}):
            try:
                self._sync_directory(directory)
            except FileNotFoundError:
                continue  # it holds none of the files
            except OSError as error:
                if _is_writable(directory):  # otherwise its files were only overwritten in place
                    raise FilesError(f"{directory}: cannot be synced: {error.strerror}") from error

    def sync(self, path: str) -> None:
        """Make a file durable that may have been overwritten in place before a crash."""
        try:
            with paths.place(path) as place, _opened(place, os.O_RDONLY | os.O_NONBLOCK) as descriptor:
                self._sync(descriptor, place.path)
        except OSError as error:
            if error.errno not in (errno.EROFS, errno.EINVAL):  # a read-only file system has nothing to sync
                raise FilesError(f"{path}: cannot be synced: {error.strerror}") from error

    def commit(self, path: str, state: FileState, *, in_place: bool = False) -> str:
        """Rename the prepared file over ``path``. Returns the path behind links, for ``sync_above``.

        With ``in_place`` the file must exist, and needs no prepared one: it is overwritten.
        """
        try:
            with paths.place(path) as place:
                if in_place:
                    self._overwrite(place, state)
                else:
                    self._rename(place)
                return place.path
        except OSError as error:
            what, hint = "overwritten" if in_place else "replaced", ""
            if error.errno == errno.EBUSY and not in_place:
                hint = " (a bind-mounted file: mount its directory instead, or set in_place = true)"
            raise FilesError(f"{path}: cannot be {what}: {error.strerror}{hint}") from error

    def _rename(self, place: paths.Place) -> None:
        if place.is_foreign_link:
            logger.warning("%s: a link of another user; it is replaced, not followed", place.path)
        directory = place.directory
        self.step("rename", place.path)
        os.rename(temporary_path(place.name), place.name, src_dir_fd=directory, dst_dir_fd=directory)

    def _overwrite(self, place: paths.Place, state: FileState) -> None:
        """Write a file in place.

        Readers that are to lose their access lose it before the new content is written.
        """
        self._allow_writing(place)
        with _opened(place, os.O_WRONLY | os.O_NONBLOCK) as descriptor:
            status = os.fstat(descriptor)
            _check_overwritable(place, status)
            kept = dict(state.attributes) or self._inherited(place, state)
            narrow = replace(state, mode=state.mode & stat.S_IMODE(status.st_mode))
            self._set_access(descriptor, place.path, narrow, kept, is_new=False)
            self._write(descriptor, place.path, state.content)
            self.step("truncate", place.path)
            os.ftruncate(descriptor, len(state.content))
            self._set_mode_of_file(descriptor, place.path, state.mode)
            self._sync(descriptor, place.path)

    def _allow_writing(self, place: paths.Place) -> None:
        """Give the owner the permission to write.

        An agent that is not root may own a file with a mode such as 0400.
        """
        with _opened(place, os.O_RDONLY | os.O_NONBLOCK) as descriptor:
            status = os.fstat(descriptor)
            if status.st_uid == os.geteuid() != 0 and not status.st_mode & stat.S_IWUSR:
                _check_overwritable(place, status)
                self._set_mode_of_file(descriptor, place.path, stat.S_IMODE(status.st_mode) | stat.S_IWUSR)

    def _inherited(self, place: paths.Place, state: FileState) -> dict[str, bytes]:
        """The attributes of the replaced file; none for a new one. The ACL of another user's file is not
        kept, because it could let that user read the new content.
        """
        if place.is_foreign_link:
            return {}
        try:
            owner = os.stat(place.name, dir_fd=place.directory, follow_symlinks=False).st_uid
        except FileNotFoundError:
            return {}
        found = _attributes(place)
        if owner in (0, os.geteuid(), state.uid):
            return found
        security = {name: value for name, value in found.items() if name.startswith("security.")}
        return {**security, attributes.ACL: attributes.NO_ACL}

    def _create_temporary(self, place: paths.Place) -> int:
        name, path = temporary_path(place.name), temporary_path(place.path)
        self._unlink(path, name, place.directory)
        self.step("create", path)
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        return os.open(name, flags, 0o600, dir_fd=place.directory)

    def _fill(self, descriptor: int, place: paths.Place, state: FileState) -> None:
        path = temporary_path(place.path)
        self._write(descriptor, path, state.content)
        kept = dict(state.attributes) or self._inherited(place, state)
        if attributes.LABEL not in kept:
            self._label_new(descriptor, place.path)
        self._set_access(descriptor, path, state, kept, is_new=True)
        # Linux starts writing the content at this advice, and does not wait for it.
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)

    def _label_new(self, file: int | str, path: str) -> None:
        """Give a new file its SELinux label. ``path`` is the final one. Without SELinux this does nothing."""
        labels.label_new(file, path, lambda: self.step("attribute", path))

    def _write(self, descriptor: int, path: str, content: bytes) -> None:
        rest = memoryview(content)
        while rest:
            self.step("write", path)
            rest = rest[os.write(descriptor, rest) :]

    def _set_access(
        self, descriptor: int, path: str, state: FileState, kept: Mapping[str, bytes], *, is_new: bool
    ) -> None:
        """Set attributes, owner, ACL and mode. Without ``kept``, the file keeps its folder's default ACL.

        ``user.*`` comes before the owner, because it needs the right to write the file. The mode comes last,
        because a change of owner clears the set-user-id bit.
        """
        present = attributes.read(descriptor) if kept else {}
        for name, value in kept.items():
            if name == attributes.LABEL and value != present.get(name):
                self._set_label(descriptor, path, value, labels_new_files=is_new and name in present)
            elif name != attributes.ACL and value != present.get(name):
                self._set_attribute(descriptor, path, name, value)
        status = os.fstat(descriptor)
        if (status.st_uid, status.st_gid) != (state.uid, state.gid):
            self.step("chown", path)
            os.fchown(descriptor, state.uid, state.gid)
        acl = kept.get(attributes.ACL, attributes.NO_ACL)
        if acl != present.get(attributes.ACL, attributes.NO_ACL):
            self._set_acl(descriptor, path, acl, state.mode)
        self._set_mode_of_file(descriptor, path, state.mode)

    def _set_mode_of_file(self, descriptor: int, path: str, mode: int) -> None:
        if stat.S_IMODE(os.fstat(descriptor).st_mode) != mode:
            self.step("chmod", path)
            os.fchmod(descriptor, mode)

    def _set_acl(self, descriptor: int, path: str, acl: bytes, mode: int) -> None:
        """Give the file this ACL, or none.

        The present ACL is removed even if the wanted one cannot be set: the file gains no reader.
        """
        if acl and self._set_attribute(descriptor, path, attributes.ACL, attributes.acl_with_mode(acl, mode)):
            return
        if attributes.read(descriptor).get(attributes.ACL):
            self.step("attribute", path)
            os.removexattr(descriptor, attributes.ACL)

    def _set_label(self, descriptor: int, path: str, label: bytes, *, labels_new_files: bool) -> None:
        """Set the file's SELinux label.

        With another label the service may not read the file, but only where SELinux enforces it.
        """
        self.step("attribute", path)
        try:
            os.setxattr(descriptor, attributes.LABEL, label)
        except OSError as error:
            name = label.rstrip(b"\0").decode(errors="replace")
            reason = f"its SELinux label {name} cannot be set: {error.strerror}"
            is_refused = error.errno in (*_CANNOT_BE_SET, errno.EINVAL)  # EINVAL: unknown to the policy
            if not is_refused or attributes.is_label_enforced(labels_new_files=labels_new_files):
                raise OSError(error.errno, reason) from error
            logger.info("%s: %s; SELinux does not enforce labels here", path, reason)

    def _set_attribute(self, descriptor: int, path: str, name: str, value: bytes) -> bool:
        """Returns whether it could be set."""
        self.step("attribute", path)
        try:
            os.setxattr(descriptor, name, value)
        except OSError as error:
            if error.errno not in _CANNOT_BE_SET:
                raise
            log = logger.warning if name == attributes.ACL else logger.debug
            log("%s: attribute %s cannot be kept: %s", path, name, error.strerror)
            return False
        return True

    def _sync(self, descriptor: int, path: str) -> None:
        self.step("sync", path)
        os.fsync(descriptor)

    def write_private(self, path: str, content: bytes) -> None:
        """As ``write``, for a state file of the agent."""
        self.write(path, private(content))

    def remove(self, path: str) -> None:
        """Remove a file, or the link at its path; ``sync_above`` makes that durable. It may be missing."""
        self._remove(path, is_temporary=False)

    def discard(self, path: str) -> None:
        """Remove the temporary file that an abandoned swap left beside ``path``."""
        self._remove(path, is_temporary=True)

    def _remove(self, path: str, *, is_temporary: bool) -> None:
        try:
            with paths.place(path, follow=is_temporary) as place:
                name = temporary_path(place.name) if is_temporary else place.name
                above = os.path.dirname(place.path)
                self._unlink(os.path.join(above, name), name, place.directory)
        except FileNotFoundError:
            return
        except OSError as error:
            raise FilesError(f"{path}: cannot be removed: {error.strerror}") from error

    def _unlink(self, path: str, name: str, directory: int) -> None:
        """Remove ``name`` in the open ``directory``; ``path`` is its whole path."""
        try:
            os.stat(name, dir_fd=directory, follow_symlinks=False)
        except FileNotFoundError:
            return
        self.step("unlink", path)
        os.unlink(name, dir_fd=directory)

    def write_unsynced(self, path: str, content: bytes) -> None:
        """Make ``path``, in a directory of the agent, a private file (0600) with this content.

        An existing one is overwritten, which is cheaper than freeing its blocks. Anything else is removed, so
        that no write goes through a link.
        """
        is_new = not self.is_private_file(path)
        flags = os.O_WRONLY | os.O_NOFOLLOW | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if is_new else 0)
        try:
            if is_new:
                self._remove_tree(path)
                self.step("create", path)
            descriptor = os.open(path, flags, 0o600)
            try:
                self._write(descriptor, path, content)
                if not is_new and os.fstat(descriptor).st_size != len(content):
                    self.step("truncate", path)
                    os.ftruncate(descriptor, len(content))
            finally:
                os.close(descriptor)
        except OSError as error:
            raise FilesError(f"{path}: cannot be written: {error.strerror}") from error

    def make_directory(self, path: str, mode: int = 0o700, *, durable: bool = True) -> None:
        """Create a directory and its missing parents; another thread or process may do so too.

        It is private unless ``mode`` says otherwise. The mode is exact, whatever the process's umask is.
        """
        missing: list[str] = []
        while not os.path.isdir(path):
            missing.append(path)
            path = os.path.dirname(path)
        try:
            for each in reversed(missing):
                with paths.place(each) as place:
                    self._ensure_directory(place, mode)
                    if durable:
                        self._sync_directory(os.path.dirname(place.path), place.directory)
        except OSError as error:
            raise FilesError(f"{missing[0]}: cannot be made: {error.strerror}") from error

    def _ensure_directory(self, place: paths.Place, mode: int) -> None:
        """Create a directory, unless another writer is faster."""
        try:
            with _NEW_DIRECTORY_LOCK:
                self._make_directory(place, mode)
        except OSError as error:
            # ENOENT: the other writer has renamed the temporary directory.
            if error.errno not in (errno.EEXIST, errno.ENOTEMPTY, errno.ENOENT) or not _is_directory(place):
                raise

    def _make_directory(self, place: paths.Place, mode: int) -> None:
        directory = place.directory
        if mode == 0o700:
            self.step("mkdir", place.path)
            os.mkdir(place.name, mode, dir_fd=directory)
            self._label_new(f"/proc/self/fd/{directory}/{place.name}", place.path)
        else:  # the umask may reduce the mode, so it is set before the directory gets its name
            name, path = temporary_path(place.name), temporary_path(place.path)
            self.step("mkdir", path)
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, 0o700, dir_fd=directory)
            if _is_directory(place):  # a rename would replace it while another writer has it open
                self.step("rmdir", path)
                os.rmdir(name, dir_fd=directory)
                return
            self._label_new(f"/proc/self/fd/{directory}/{name}", place.path)
            self._set_mode(name, path, mode, directory)
            self.step("rename", place.path)
            os.rename(name, place.name, src_dir_fd=directory, dst_dir_fd=directory)

    def _set_mode(self, name: str, path: str, mode: int, within: int) -> None:
        """Set a directory's mode, but keep a set-group-id bit inherited from its parent."""
        flags = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
        descriptor = os.open(name, flags, dir_fd=within)
        try:
            self.step("chmod", path)
            os.fchmod(descriptor, mode | (os.fstat(descriptor).st_mode & stat.S_ISGID))
        finally:
            os.close(descriptor)

    def rename_directory(self, path: str, new_path: str) -> None:
        """Give a directory of the agent another name beside it, durably."""
        self.step("rename", path)
        try:
            os.rename(path, new_path)
        except OSError as error:
            raise FilesError(f"{path}: cannot be renamed to {new_path}: {error.strerror}") from error
        self.sync_above([new_path])

    def remove_directory(self, path: str) -> None:
        """Remove a directory of the agent with its contents, or whatever else a check has put in its place.

        No link is followed. A missing one is not an error.
        """
        try:
            self._remove_tree(path)
        except OSError as error:
            raise FilesError(f"{path}: cannot be removed: {error.strerror}") from error

    def _remove_tree(self, path: str) -> None:
        try:
            mode = os.lstat(path).st_mode
        except FileNotFoundError:
            return
        if not stat.S_ISDIR(mode):
            self.step("unlink", path)
            os.unlink(path)
            return
        if not os.access(path, os.R_OK | os.W_OK | os.X_OK, effective_ids=True):
            self.step("chmod", path)
            os.chmod(path, 0o700)
        for name in os.listdir(path):
            self._remove_tree(f"{path}/{name}")
        self.step("rmdir", path)
        os.rmdir(path)

    def _sync_directory(self, path: str, opened: int | None = None) -> None:
        """Make the entries of a directory durable.

        ``opened``: a descriptor of the directory, used instead of its path.
        """
        self.step("sync directory", path)
        name = path if opened is None else "."
        descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=opened)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _signatures(place: paths.Place, above: str, files: Iterable[str]) -> Iterator[tuple[str, Signature]]:
    """The signatures of those files in the folder ``above``, which is that of ``place``, that have one."""
    folder, directory, start = os.path.dirname(place.path), place.directory, len(above) + 1
    now_ns = time.time_ns()
    for path in files:
        try:
            status = os.lstat(path[start:], dir_fd=directory)
        except OSError:
            continue
        if signature := signature_of(status, now_ns, folder):
            yield path, signature


def signature_of(status: os.stat_result, now_ns: int, folder: str = "") -> Signature | None:
    """Return a fingerprint of a file's ``status``, which changes whenever the file does.

    ``now_ns`` is a time just before the ``stat`` call. Returns None if the file is not a regular one, or has
    changed so recently that another change could get the same ctime. ``folder`` becomes part of the result.
    """
    ctime_ns = status.st_ctime_ns
    is_settled = now_ns - ctime_ns > (_TICK_NS if ctime_ns % _SECOND_NS else _COARSE_TICK_NS)
    if not is_settled or not stat.S_ISREG(status.st_mode):
        return None
    return (
        folder,
        ctime_ns,
        status.st_mtime_ns,
        *status[:7],
    )  # mode, inode, device, links, owner, group, size


def _own_status(path: str) -> os.stat_result | None:
    """The result of ``lstat``; None unless the file exists and belongs to the agent's user."""
    try:
        status = os.lstat(path)
    except OSError:
        return None
    return status if status.st_uid == os.geteuid() else None


def _attributes(place: paths.Place) -> dict[str, bytes]:
    """The extended attributes that belong to the name, read through the folder's descriptor."""
    return attributes.read(f"/proc/self/fd/{place.directory}/{place.name}")


@contextlib.contextmanager
def _opened(place: paths.Place, flags: int) -> Iterator[int]:
    descriptor = os.open(place.name, flags | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=place.directory)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _check_overwritable(place: paths.Place, status: os.stat_result) -> None:
    """Refuse a file that is unsafe to write in place.

    Unlike a rename, a write reaches all names of a file. Another user must not choose which file it is.
    """
    if not stat.S_ISREG(status.st_mode):
        raise OSError(errno.EINVAL, "not a regular file")
    folder = os.fstat(place.directory)
    if status.st_nlink > 1 and (paths.foreign(folder) or folder.st_mode & (stat.S_IWGRP | stat.S_IWOTH)):
        raise OSError(
            errno.EPERM, "it has several hard links, in a directory where other users can make them"
        )


def _is_writable(path: str) -> bool:
    return os.access(path, os.W_OK, effective_ids=True)
