"""The run folder on disk: artifacts, ledger, journal, snapshots, and the plan for `--resume`.

The parts of a camera run of days are run folders in a folder of their own (`recording.py`).

Must not know who runs the stages. Read `run_folder.py` first.
"""

from pipeline.contract.recording import STATE
from pipeline.storage.journal import ClipRecord, Journal, JournalState
from pipeline.storage.plan import PlannedStage
from pipeline.storage.recording import Limit, Recording
from pipeline.storage.run_folder import RunFolder, clean_name, fingerprint, free_folder
from pipeline.storage.snapshots import Snapshots

__all__ = [
    "STATE",
    "ClipRecord",
    "Journal",
    "JournalState",
    "Limit",
    "PlannedStage",
    "Recording",
    "RunFolder",
    "Snapshots",
    "clean_name",
    "fingerprint",
    "free_folder",
]
