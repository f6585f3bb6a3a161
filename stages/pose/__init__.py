"""Camera poses of keyframes.

One file per model. `colmap` and `learned` reconstruct all keyframes at once (`_structure.py`),
`odometry` and `learned_odometry` as they arrive (`_odometry.py`), and `given` uses the poses of the
source. Each folder imports only those listed before it::

    _matching       images to features, and to verified matches between pairs
    _learned        the same by networks
    _mapping        matches to a COLMAP model: mapped, adjusted, checked and converted to `Views`
    _calibration    what a model shows about its camera: zoom, principal point, rolling shutter
    _places         several models: separated, joined, and their loops closed
    _growing        models that keyframes are added to one by one
"""

from pkgutil import extend_path

__path__ = extend_path(__path__, __name__)
