"""Dense depth of views.

One file per model. The folders hold what they are made of::

    _matching      depth from the images of neighboring views (`multiview`, `plane_sweep`)
    _disparity     from the two images of a stereo pair (`stereo`)
    _prediction    from one image, by a network (`transformer`)
    _alignment     depth in other units to the scale of the poses
    _growing       keeps the maps of a growing place from one state to the next
"""

from pkgutil import extend_path

__path__ = extend_path(__path__, __name__)
